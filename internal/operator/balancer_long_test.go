// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
	"funlab.casa/omen/internal/testutil/wait"
)

// All nodes use the address of a load balancer as their api_addr, and the load balancer forwards
// every connection to the active node.
func TestInitClusterBehindLoadBalancer(t *testing.T) {
	c, _ := startCluster(t, 3)
	balancer := startBalancer(t, c)
	for _, n := range c.Nodes {
		reconfigure(t, n, func(text string) string {
			return strings.Replace(text, `api_addr      = "`+n.Address+`"`, `api_addr      = "`+balancer+`"`, 1)
		})
	}
	t.Setenv("BAO_ADDR", balancer)
	server, err := connect(t)
	must.OK(t, err)
	f := &testCluster{Cluster: c, t: t, client: server}
	active, err := activeNode(t.Context(), c)
	must.OK(t, err)
	last := c.Nodes[0]
	if last == active {
		last = c.Nodes[1]
	}

	f.installOnAllExcept(last, baseVersion)
	f.checkInitFails("the plugin is not installed on " + last.Address)
	installPlugin(t, last, baseVersion)
	f.waitForAllMembers()
	fleet, err := runInit(server, setup.InitOptions{Addresses: []string{balancer, balancer, balancer}})
	must.OK(t, err)
	if !slices.Equal(fleet.Addresses, []string{balancer}) {
		t.Errorf("hosts are given %q", fleet.Addresses)
	}
	f.checkRunningVersion(baseVersion)

	f.restartWithoutPlugin(last, baseVersion)
	f.waitForAllMembers()
	if missing, notes, err := nodesMissingPlugin(server); err != nil || !slices.Equal(missing, []string{last.Address}) || len(notes) > 0 {
		t.Errorf("nodes without the plugin: %q, notes %q, %v", missing, notes, err)
	}
}

// startBalancer starts a TCP proxy that forwards each connection to the active node, and returns
// its address.
func startBalancer(t *testing.T, c *baotest.Cluster) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	proxy.Relay(t, l, func(ctx context.Context) (string, error) {
		ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		active, err := activeNode(ctx, c)
		if err != nil {
			return "", err
		}
		return strings.TrimPrefix(active.Address, "https://"), nil
	})
	return "https://" + l.Addr().String()
}

func activeNode(ctx context.Context, c *baotest.Cluster) (active *baotest.Node, err error) {
	err = wait.Poll(ctx, func(ctx context.Context) error {
		for _, n := range c.Nodes {
			if _, err := n.Get(ctx, "/v1/sys/health"); err == nil {
				active = n
				return nil
			}
		}
		return errors.New("no node is active")
	})
	return active, err
}
