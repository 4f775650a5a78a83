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

// One node, with two versions of the plugin declared, is measured, killed and
// started again; then nothing is left of it.
func TestOneNode(t *testing.T) {
	v, parent, ctx := newVendor(t), t.TempDir(), t.Context()
	c, err := baotest.Start(ctx, baotest.Config{
		Nodes: 1, Multiplier: 2, Parent: parent,
		Plugins:    []baotest.Plugin{pluginOf(versions[0]), pluginOf(versions[1])},
		Initialise: func(addresses []string) []baotest.Group { return method(t, v, addresses) },
	})
	must.OK(t, err)
	defer func() { must.OK(t, c.Close()) }()
	f := &field{Cluster: c, t: t, vendor: v}
	n := c.Nodes[0]

	applies, err := n.RaftApplies(ctx)
	must.OK(t, err)
	before, _, err := n.RaftIndex(ctx)
	must.OK(t, err)
	m := f.enrol("spire")
	f.in(m, roleKnown)
	after, _, err := n.RaftIndex(ctx)
	must.OK(t, err)
	if more, err := n.RaftApplies(ctx); err != nil || more < applies+2 || after < before+2 {
		t.Errorf("a host and its pin are written by %d applies, %d entries: %v", more-applies, after-before, err)
	}
	f.hasMemory(n)

	must.OK(t, n.Kill())
	if left, err := n.Plugins(); err != nil || len(left) != 0 || n.Running() {
		t.Errorf("after the kill there are the plugins %v: %v", left, err)
	}
	if _, err := c.Leader(ctx); err == nil {
		t.Error("a killed node leads")
	}
	must.OK(t, n.Start(ctx))
	f.in(m, roleKnown)

	must.OK(t, c.Close())
	if left, err := n.Plugins(); err != nil || len(left) != 0 || n.Running() {
		t.Errorf("after Close there are the plugins %v: %v", left, err)
	}
	if left, err := os.ReadDir(parent); err != nil || len(left) != 0 {
		t.Errorf("Close leaves %v: %v", left, err)
	}
}

func (f *field) hasMemory(n *baotest.Node) {
	f.t.Helper()
	server, err := n.Server()
	must.OK(f.t, err)
	processes, err := n.Plugins()
	must.OK(f.t, err)
	if len(processes) != 1 {
		f.t.Errorf("plugins %v, want one", processes)
	}
	for _, p := range append(processes, server) {
		if rss, err := p.RSS(); err != nil || rss < 1<<20 {
			f.t.Errorf("%s has %d bytes: %v", p.Program, rss, err)
		}
	}
}

// A cluster that cannot start leaves nothing and says what the server said.
func TestStartFails(t *testing.T) {
	parent := t.TempDir()
	absent := filepath.Join(parent, "absent")
	for what, config := range map[string]baotest.Config{
		"two nodes":    {Nodes: 2, Parent: parent},
		"no server":    {Nodes: 1, Parent: parent, Bao: absent},
		"no plugin":    {Nodes: 1, Parent: parent, Plugins: []baotest.Plugin{{Name: "tpm", Version: "v0.1.0", Binary: absent}}},
		"no directory": {Nodes: 1, Parent: absent},
		"log_level":    {Nodes: 1, Parent: parent, LogLevel: "loud"},
	} {
		c, err := baotest.Start(t.Context(), config)
		if err == nil {
			t.Errorf("%s: a cluster starts", what)
			must.OK(t, c.Close())
		}
		if what == "log_level" && !strings.Contains(err.Error(), "loud") {
			t.Errorf("%s: the error is %v", what, err)
		}
		if left, err := os.ReadDir(parent); err != nil || len(left) != 0 {
			t.Errorf("%s leaves %v: %v", what, left, err)
		}
	}
}

// A server outlives the thread of its caller.
func TestStarterEnds(t *testing.T) {
	c := start(t, baotest.Config{Nodes: 1})
	n := c.Nodes[0]
	must.OK(t, n.Kill())
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked
		started <- n.Start(t.Context())
	}()
	must.OK(t, <-started)
	for i := range 20 { // each is a write to raft, and outlasts a server that was told to end
		_, err := n.Write(t.Context(), "sys/policies/acl/p"+strconv.Itoa(i), map[string]any{"policy": "# empty"})
		must.OK(t, err)
	}
}
