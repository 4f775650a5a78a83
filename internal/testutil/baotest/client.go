// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"context"
	"fmt"
	"time"

	"github.com/openbao/openbao/api/v2"
)

// login logs in as the administrator and saves the token. The token is valid on all nodes, because
// they share their storage.
func (c *Cluster) login(ctx context.Context) error {
	leader, err := c.WaitForLeader(ctx, time.Time{})
	if err != nil {
		return err
	}
	client, err := leader.Client()
	if err != nil {
		return err
	}
	secret, err := client.Logical().WriteWithContext(ctx, "auth/userpass/login/omen", map[string]any{"password": c.adminPassword})
	if err != nil {
		return fmt.Errorf("log in as administrator: %w", err)
	}
	c.adminToken = secret.Auth.ClientToken
	return nil
}

// Client returns a new client for this node, without a token. The client does not retry requests or
// follow redirects.
func (n *Node) Client() (*api.Client, error) {
	config := api.NewConfig()
	if config.Error != nil {
		return nil, config.Error
	}
	config.Address = n.Address
	config.HttpClient = n.cluster.httpClient
	config.DisableEnvironment = true
	config.DisableRedirects = true
	config.MaxRetries = 0
	return api.NewClient(config)
}

// AdminClient returns a new client for this node with the administrator's token.
func (n *Node) AdminClient() (*api.Client, error) {
	client, err := n.Client()
	if err != nil {
		return nil, err
	}
	client.SetToken(n.cluster.adminToken)
	return client, nil
}

// Write writes data to path on this node as the administrator.
func (n *Node) Write(ctx context.Context, path string, data map[string]any) (*api.Secret, error) {
	client, err := n.AdminClient()
	if err != nil {
		return nil, err
	}
	secret, err := client.Logical().WriteWithContext(ctx, path, data)
	if err != nil {
		return nil, fmt.Errorf("write %s: %w", path, err)
	}
	return secret, nil
}

// Delete deletes path on this node as the administrator.
func (n *Node) Delete(ctx context.Context, path string) error {
	client, err := n.AdminClient()
	if err != nil {
		return err
	}
	if _, err := client.Logical().DeleteWithContext(ctx, path); err != nil {
		return fmt.Errorf("delete %s: %w", path, err)
	}
	return nil
}
