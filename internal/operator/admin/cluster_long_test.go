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

// The test initializes a cluster whose nodes get the plugin one at a time, upgrades the plugin, and
// repairs a node. A node without the plugin binary crashes at the first write below the mount, so
// "omen init" must not write there until every node has the binary.
func TestInitPluginLifecycleInCluster(t *testing.T) {
	c, server := startCluster(t, 3)
	f := &testCluster{Cluster: c, t: t, client: server}

	for _, n := range c.Nodes {
		reconfigure(t, n, func(text string) string { return strings.Replace(text, "plugin_directory", "# plugin_directory", 1) })
	}
	f.waitForAllMembers()
	checkPlanFails(t, server, loopbackOptions(c), "no plugin directory", "one after the other in this order")
	for _, n := range c.Nodes {
		reconfigure(t, n, func(text string) string { return strings.Replace(text, "# plugin_directory", "plugin_directory", 1) })
	}

	installPlugin(t, c.Nodes[0], baseVersion)
	installPlugin(t, c.Nodes[1], baseVersion)
	f.checkInitFails("the plugin is not installed on " + c.Nodes[2].Address)
	f.checkRunningVersion("")
	installPlugin(t, c.Nodes[2], baseVersion)
	f.checkInitSucceeds()
	f.checkRunningVersion(baseVersion)

	// Install the new version only on a standby. The active node, which has to register that
	// version, does not have it yet.
	first := f.standby()
	installPlugin(t, first, nextVersion)
	f.checkInitFails("the plugin is not installed on ")
	f.checkRunningVersion(baseVersion)
	for _, n := range c.Nodes {
		installPlugin(t, n, nextVersion)
	}
	f.checkInitSucceeds()
	f.checkRunningVersion(nextVersion)

	standby := f.standby()
	f.restartWithoutPlugin(standby, nextVersion)
	f.checkInitFails("the plugin is not installed on " + standby.Address)
	if missing, _, err := nodesMissingPlugin(server); err != nil || !slices.Equal(missing, []string{standby.Address}) {
		t.Errorf("nodes without the plugin: %q, %v", missing, err)
	}
	installPlugin(t, standby, nextVersion)
	f.checkInitSucceeds()
	f.checkRunningVersion(nextVersion)
	f.checkInitWithSealedNode()
}

// checkInitWithSealedNode seals the leader and checks that "omen init" fails in a new namespace
// until that node is back.
func (f *testCluster) checkInitWithSealedNode() {
	f.t.Helper()
	leader, err := f.Leader(f.t.Context())
	must.OK(f.t, err)
	leaderClient := f.client.WithAddress(leader.Address, "")
	must.OK(f.t, f.client.Err())
	standbyClient := f.client.WithAddress(f.standby().Address, "")
	must.OK(f.t, f.client.Err())
	mustWrite(f.t, f.client, "sys/namespaces/second", nil)
	start := time.Now()
	mustWrite(f.t, leaderClient, "sys/seal", nil)
	_, err = f.WaitForLeader(f.t.Context(), start)
	must.OK(f.t, err)

	f.t.Setenv("BAO_ADDR", standbyClient.Address)
	f.t.Setenv("BAO_NAMESPACE", "second")
	second, err := connect(f.t)
	must.OK(f.t, err)
	if plan, err := planInit(second, loopbackOptions(f.Cluster)); err == nil || !strings.Contains(errhint.Of(err), "unseal") {
		f.t.Errorf("with %s sealed: %+v, %v\nhint %q", leader.Name, plan, err, errhint.Of(err))
	}
	must.OK(f.t, leader.Stop())
	must.OK(f.t, leader.Start(f.t.Context()))
	f.client = second // the restarted node may still be starting
	f.waitForAllMembers()
	_, err = runInit(second, loopbackOptions(f.Cluster))
	must.OK(f.t, err)
}

type testCluster struct {
	*baotest.Cluster
	t      *testing.T
	client *openbao.Client
}

// waitForAllMembers waits until the leader lists every node, which takes a few seconds after a node
// starts.
func (f *testCluster) waitForAllMembers() {
	f.t.Helper()
	wait.ForSuccess(f.t, time.Minute, func(context.Context) error {
		if _, err := planInit(f.client, loopbackOptions(f.Cluster)); err != nil && strings.Contains(err.Error(), "but only these answer") {
			return err
		}
		return nil
	})
}

// restartWithoutPlugin deletes the plugin binary of a standby and restarts it. It waits for
// replication first, because the standby would crash when replaying a write below the plugin's
// mount.
func (f *testCluster) restartWithoutPlugin(standby *baotest.Node, version string) {
	f.t.Helper()
	f.waitForReplication(standby)
	must.OK(f.t, standby.Stop())
	must.OK(f.t, os.Remove(filepath.Join(standby.PluginDir(), builtPlugins[version].FileName)))
	must.OK(f.t, standby.Start(f.t.Context()))
}

// waitForReplication waits until a standby has applied all writes of the active node.
func (f *testCluster) waitForReplication(standby *baotest.Node) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 2*time.Minute)
	defer cancel()
	leader, err := activeNode(ctx, f.Cluster)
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

// checkInitFails checks that "omen init" fails with wantErr, and that every node is still running.
func (f *testCluster) checkInitFails(wantErr string) {
	f.t.Helper()
	f.waitForAllMembers()
	if _, err := runInit(f.client, loopbackOptions(f.Cluster)); err == nil || !strings.Contains(err.Error(), wantErr) {
		f.t.Fatalf("%v", err)
	}
	for _, n := range f.Nodes {
		if !n.Running() {
			f.t.Fatalf("%s has exited", n.Name)
		}
	}
}

func (f *testCluster) checkInitSucceeds() {
	f.t.Helper()
	f.waitForAllMembers()
	_, err := runInit(f.client, loopbackOptions(f.Cluster))
	must.OK(f.t, err)
	plan, err := planInit(f.client, loopbackOptions(f.Cluster))
	must.OK(f.t, err)
	for _, s := range plan.Steps {
		f.t.Errorf("still missing: %s", s.Description)
	}
}

// checkRunningVersion checks that every node runs the given plugin version at auth/tpm, and that no
// test mount is left. An empty version means that the auth method is not mounted.
func (f *testCluster) checkRunningVersion(version string) {
	f.t.Helper()
	for _, n := range f.Nodes {
		client := f.client.WithAddress(n.Address, "")
		must.OK(f.t, f.client.Err())
		must.OK(f.t, wait.Poll(f.t.Context(), func(context.Context) error {
			mounts, err := tryRead(client, "sys/auth")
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

func (f *testCluster) standby() *baotest.Node {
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
