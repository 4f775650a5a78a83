// SPDX-License-Identifier: Apache-2.0

//go:build long

package admin_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
)

// TestThreeNodes makes a cluster ready whose nodes get what they need one after the other,
// upgrades it, and repairs a node. A node without the plugin's program ends at the first
// write below the mount, so none may come before every node has it.
func TestThreeNodes(t *testing.T) {
	c, server := start(t, 3)
	f := &nodes{Cluster: c, t: t, server: server}

	for _, n := range c.Nodes {
		configure(t, n, func(text string) string { return strings.Replace(text, "plugin_directory", "# plugin_directory", 1) })
	}
	f.together()
	refuses(t, server, here(c), "no plugin directory", "one after the other in this order")
	for _, n := range c.Nodes {
		configure(t, n, func(text string) string { return strings.Replace(text, "# plugin_directory", "plugin_directory", 1) })
	}

	install(t, c.Nodes[0], version)
	install(t, c.Nodes[1], version)
	f.stops("the plugin is not installed on " + c.Nodes[2].Address)
	f.runs("")
	install(t, c.Nodes[2], version)
	f.goesOn()
	f.runs(version)

	first := f.standby() // the active node, which has to register it, lacks it
	install(t, first, later)
	f.stops("the plugin is not installed on ")
	f.runs(version)
	for _, n := range c.Nodes {
		install(t, n, later)
	}
	f.goesOn()
	f.runs(later)

	standby := f.standby()
	f.losePlugin(standby, later)
	f.stops("the plugin is not installed on " + standby.Address)
	if lacking, _, err := lackingNodes(server); err != nil || !slices.Equal(lacking, []string{standby.Address}) {
		t.Errorf("lacking the program: %q, %v", lacking, err)
	}
	install(t, standby, later)
	f.goesOn()
	f.runs(later)
	f.sealed()
}

// sealed has the leader sealed, and another fleet made ready: it waits for that node.
func (f *nodes) sealed() {
	f.t.Helper()
	leader, err := f.Leader(f.t.Context())
	must.OK(f.t, err)
	at, err := f.server.At(leader.Address, ""), f.server.Err()
	must.OK(f.t, err)
	other, err := f.server.At(f.standby().Address, ""), f.server.Err()
	must.OK(f.t, err)
	change(f.t, f.server, "sys/namespaces/second", nil)
	began := time.Now()
	change(f.t, at, "sys/seal", nil)
	_, err = f.WaitForLeader(f.t.Context(), began)
	must.OK(f.t, err)

	f.t.Setenv("BAO_ADDR", other.Address)
	f.t.Setenv("BAO_NAMESPACE", "second")
	second, err := connect(f.t)
	must.OK(f.t, err)
	if plan, err := look(second, here(f.Cluster)); err == nil || !strings.Contains(errhint.Of(err), "unseal") {
		f.t.Errorf("with %s sealed: %+v, %v\nhint %q", leader.Name, plan, err, errhint.Of(err))
	}
	must.OK(f.t, leader.Stop())
	must.OK(f.t, leader.Start(f.t.Context()))
	f.server = second // the other node may still be starting
	f.together()
	_, err = initialize(second, here(f.Cluster))
	must.OK(f.t, err)
}

type nodes struct {
	*baotest.Cluster
	t      *testing.T
	server *openbao.Client
}

// together waits until the leader has heard from every node: after a start that takes
// seconds.
func (f *nodes) together() {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), time.Minute)
	defer cancel()
	must.OK(f.t, wait.Poll(ctx, func(context.Context) error {
		if _, err := look(f.server, here(f.Cluster)); err != nil && strings.Contains(err.Error(), "but only these answer") {
			return err
		}
		return nil
	}))
}

// losePlugin restarts a standby without the plugin. It has all writes before that: it would stop at
// one below the mount that it had to catch up on.
func (f *nodes) losePlugin(standby *baotest.Node, version string) {
	f.t.Helper()
	f.catchUp(standby)
	must.OK(f.t, standby.Stop())
	must.OK(f.t, os.Remove(filepath.Join(standby.PluginFolder(), built[version].File)))
	must.OK(f.t, standby.Start(f.t.Context()))
}

// catchUp waits until a standby has applied all writes of the active node.
func (f *nodes) catchUp(standby *baotest.Node) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 2*time.Minute)
	defer cancel()
	leader, err := activeOf(ctx, f.Cluster)
	must.OK(f.t, err)
	written, _, err := leader.RaftIndex(ctx)
	must.OK(f.t, err)
	must.OK(f.t, wait.Poll(ctx, func(ctx context.Context) error {
		if _, applied, err := standby.RaftIndex(ctx); err != nil || applied < written {
			return errors.Join(fmt.Errorf("%s has applied %d of %d", standby.Name, applied, written), err)
		}
		return nil
	}))
}

// stops wants omen init to stop, and every node to live on.
func (f *nodes) stops(says string) {
	f.t.Helper()
	f.together()
	if _, err := initialize(f.server, here(f.Cluster)); err == nil || !strings.Contains(err.Error(), says) {
		f.t.Fatalf("%v", err)
	}
	for _, n := range f.Nodes {
		if !n.Running() {
			f.t.Fatalf("%s has ended", n.Name)
		}
	}
}

func (f *nodes) goesOn() {
	f.t.Helper()
	f.together()
	_, err := initialize(f.server, here(f.Cluster))
	must.OK(f.t, err)
	plan, err := look(f.server, here(f.Cluster))
	must.OK(f.t, err)
	for _, s := range plan.Steps {
		f.t.Errorf("still missing: %s", s.Words)
	}
}

// runs wants every node to run this version at auth/tpm, "" for no mount, and no trial to
// be left.
func (f *nodes) runs(version string) {
	f.t.Helper()
	for _, n := range f.Nodes {
		at, err := f.server.At(n.Address, ""), f.server.Err()
		must.OK(f.t, err)
		must.OK(f.t, wait.Poll(f.t.Context(), func(context.Context) error {
			mounts, err := tryRead(at, "sys/auth")
			if err != nil {
				return err
			}
			mount, _ := mounts["tpm/"].(map[string]any)
			if running, _ := mount["running_plugin_version"].(string); running != version || mounts["tpm-trial/"] != nil {
				return fmt.Errorf("%s runs %q at auth/tpm; mounts %v", n.Name, running, mounts)
			}
			return nil
		}))
	}
}

func (f *nodes) standby() *baotest.Node {
	f.t.Helper()
	leader, err := f.Leader(f.t.Context())
	must.OK(f.t, err)
	for _, n := range f.Nodes {
		if n != leader {
			return n
		}
	}
	f.t.Fatal("no standby")
	return nil
}
