// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"errors"
	"io"
	"os"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/util/termsafe"
)

const snapshotPath = "sys/storage/raft/snapshot"

// SealStatus is the part of sys/seal-status that a backup and a restore need.
type SealStatus struct {
	Initialized, Sealed bool

	Seal      string `json:"type"`
	Threshold int    `json:"t"`
	Storage   string `json:"storage_type"`
}

// SealStatus reads the server's state. It needs no token.
func (c *Client) SealStatus() SealStatus {
	return Get[SealStatus](c.WithNamespace(""), "sys/seal-status")
}

// Initialize initializes a new server, and returns its only unseal key and its root token.
func (c *Client) Initialize() (unsealKey, rootToken string) {
	if c.Err() != nil {
		return "", ""
	}
	response, err := c.api.Sys().InitWithContext(c.ctx, &api.InitRequest{SecretShares: 1, SecretThreshold: 1})
	if err != nil {
		c.Fail(requestError("write", "sys/init", err))
		return "", ""
	}
	return response.Keys[0], response.RootToken
}

// Unseal submits unseal keys, after it has discarded those of an earlier attempt.
func (c *Client) Unseal(keys ...string) {
	c.Apply(Write("sys/unseal", Fields{"reset": true}))
	for _, key := range keys {
		c.Apply(Write("sys/unseal", Fields{"key": key}))
	}
}

// IsActive reports whether the server is the active node, and has finished its start.
func (c *Client) IsActive() bool {
	if c.Err() != nil {
		return false
	}
	health, err := c.api.Sys().HealthWithContext(c.ctx)
	c.Fail(requestError("read", "sys/health", err))
	return err == nil && health.Initialized && !health.Sealed && !health.Standby
}

// SaveSnapshot writes a snapshot of the Raft storage to an empty file.
func (c *Client) SaveSnapshot(file *os.File) {
	attempt := c.Child()
	attempt.downloadSnapshot(file)
	// A standby with disable_standby_reads redirects the request, and the library then saves the redirect itself.
	if !errors.Is(attempt.Err(), api.ErrIncompleteSnapshot) {
		c.Fail(attempt.Err())
		return
	}
	active := c.activeNodeElsewhere()
	if active == "" {
		c.Fail(attempt.Err())
		return
	}
	c.Fail(file.Truncate(0))
	c.WithErrorPrefix("the active node "+active).WithAddress(active, "").downloadSnapshot(file)
}

func (c *Client) downloadSnapshot(file *os.File) {
	c.stream("read", func(sys *api.Sys) error { return sys.RaftSnapshotWithContext(c.ctx, io.NewOffsetWriter(file, 0)) })
}

// activeNodeElsewhere returns the API address of the active node, or "" unless the server is its standby.
func (c *Client) activeNodeElsewhere() string {
	leader := Get[api.LeaderResponse](c.WithNamespace(""), "sys/leader")
	if leader.IsSelf {
		return ""
	}
	return termsafe.Line(leader.LeaderAddress)
}

// LoadSnapshot replaces the Raft storage with a snapshot, which may have other unseal keys.
func (c *Client) LoadSnapshot(r io.Reader) {
	c.stream("write", func(sys *api.Sys) error { return sys.RaftSnapshotRestoreWithContext(c.ctx, r, true) })
}

// LoadOwnSnapshot is like [Client.LoadSnapshot], but OpenBao first verifies that its own keys have sealed the snapshot.
func (c *Client) LoadOwnSnapshot(r io.Reader) {
	c.stream("write", func(sys *api.Sys) error { return sys.RaftSnapshotRestoreWithContext(c.ctx, r, false) })
}

// stream sends a request without the limit on a response's size, which a large fleet's snapshot exceeds.
func (c *Client) stream(verb string, send func(*api.Sys) error) {
	if c.Err() != nil {
		return
	}
	config := c.api.CloneConfig()
	config.HttpClient.Transport = config.HttpClient.Transport.(limitedTransport).RoundTripper
	config.HttpClient.Timeout = 0
	client, err := api.NewClient(config)
	if err == nil {
		client.ClearNamespace()
		client.SetToken(c.api.Token())
		client.SetWrappingLookupFunc(func(string, string) string { return "" })
		err = send(client.Sys())
	}
	c.Fail(requestError(verb, snapshotPath, err))
}
