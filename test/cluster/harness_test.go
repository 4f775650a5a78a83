// SPDX-License-Identifier: Apache-2.0

package cluster_test

import (
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestSingleNode tests package baotest itself, on one node with two declared versions of
// the plugin. It reads the node's Raft and memory statistics, kills and restarts the node, and
// checks that Close leaves nothing behind.
func TestSingleNode(t *testing.T) {
	v := newTPMVendor(t)
	parent := t.TempDir()
	ctx := t.Context()
	cluster, err := baotest.Start(ctx, baotest.Config{
		Nodes: 1, RaftMultiplier: 2, ParentDir: parent,
		Plugins:    []baotest.Plugin{pluginForVersion(pluginVersions[0]), pluginForVersion(pluginVersions[1])},
		InitGroups: func(addresses []string) []baotest.InitGroup { return authMethodRequests(t, v, addresses) },
	})
	must.OK(t, err)
	defer func() { must.OK(t, cluster.Close()) }()
	cl := &testCluster{Cluster: cluster, t: t, vendor: v}
	n := cluster.Nodes[0]

	applies, err := n.RaftApplies(ctx)
	must.OK(t, err)
	before, _, err := n.RaftIndex(ctx)
	must.OK(t, err)
	h := cl.enrol("spire")
	cl.mustLogin(h, roleKnown)
	after, _, err := n.RaftIndex(ctx)
	must.OK(t, err)
	if appliesAfter, err := n.RaftApplies(ctx); err != nil || appliesAfter < applies+2 || after < before+2 {
		t.Errorf("writing a host and pinning its AK took %d Raft applies and %d entries, want at least 2 each: %v", appliesAfter-applies, after-before, err)
	}
	cl.checkProcessRSS(n)

	must.OK(t, n.Kill())
	if leftover, err := n.PluginProcesses(); err != nil || len(leftover) != 0 || n.Running() {
		t.Errorf("plugin processes after the kill: %v, %v", leftover, err)
	}
	if _, err := cluster.Leader(ctx); err == nil {
		t.Error("a killed node is reported as the leader")
	}
	must.OK(t, n.Start(ctx))
	cl.mustLogin(h, roleKnown)

	must.OK(t, cluster.Close())
	if leftover, err := n.PluginProcesses(); err != nil || len(leftover) != 0 || n.Running() {
		t.Errorf("plugin processes after Close: %v, %v", leftover, err)
	}
	if leftover, err := os.ReadDir(parent); err != nil || len(leftover) != 0 {
		t.Errorf("Close leaves %v: %v", leftover, err)
	}
}

func (cl *testCluster) checkProcessRSS(n *baotest.Node) {
	cl.t.Helper()
	server, err := n.ServerProcess()
	must.OK(cl.t, err)
	processes, err := n.PluginProcesses()
	must.OK(cl.t, err)
	if len(processes) != 1 {
		cl.t.Errorf("plugins %v, want one", processes)
	}
	for _, p := range append(processes, server) {
		if rss, err := p.RSS(); err != nil || rss < 1<<20 {
			cl.t.Errorf("%s has an RSS of %d bytes: %v", p.Program, rss, err)
		}
	}
}

// TestFailedClusterStartCleansUp checks that a cluster that fails to start leaves no files behind,
// and that the error includes the server's output.
func TestFailedClusterStartCleansUp(t *testing.T) {
	parent := t.TempDir()
	missing := filepath.Join(parent, "absent")
	for name, config := range map[string]baotest.Config{
		"two nodes":    {Nodes: 2, ParentDir: parent},
		"no server":    {Nodes: 1, ParentDir: parent, BaoPath: missing},
		"no plugin":    {Nodes: 1, ParentDir: parent, Plugins: []baotest.Plugin{{Name: "tpm", Version: "v0.1.0", Binary: missing}}},
		"no directory": {Nodes: 1, ParentDir: missing},
		"log_level":    {Nodes: 1, ParentDir: parent, LogLevel: "loud"},
	} {
		c, err := baotest.Start(t.Context(), config)
		if err == nil {
			t.Errorf("%s: the cluster started, want an error", name)
			must.OK(t, c.Close())
		}
		if name == "log_level" && !strings.Contains(err.Error(), "loud") {
			t.Errorf("%s: the error is %v", name, err)
		}
		if leftover, err := os.ReadDir(parent); err != nil || len(leftover) != 0 {
			t.Errorf("%s leaves %v: %v", name, leftover, err)
		}
	}
}

// TestServerOutlivesStartingThread checks that a server keeps running after the OS thread that
// started it has exited.
func TestServerOutlivesStartingThread(t *testing.T) {
	c := startCluster(t, baotest.Config{Nodes: 1})
	n := c.Nodes[0]
	must.OK(t, n.Kill())
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		started <- n.Start(t.Context())
	}()
	must.OK(t, <-started)
	// If the server had been signaled, it would exit during this loop. The writes take long enough
	// for that, because each goes through Raft.
	for i := range 20 {
		_, err := n.Write(t.Context(), "sys/policies/acl/p"+strconv.Itoa(i), map[string]any{"policy": "# empty"})
		must.OK(t, err)
	}
}
