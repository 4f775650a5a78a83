// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator_test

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
	checkPlanFails(t, server, loopbackOptions(c), "no plugin directory", "one at a time in this order")
	for _, n := range c.Nodes {
		reconfigure(t, n, func(text string) string { return strings.Replace(text, "# plugin_directory", "plugin_directory", 1) })
	}

	// Any node may be active after the restarts.
	active := must.Get(c.WaitForLeader(t.Context(), time.Time{}))(t)
	f.connectTo(active)

	last := f.standby()
	f.installOnAllExcept(last, baseVersion)
	f.checkInitFails("the plugin is not installed on " + last.Address)
	f.checkRunningVersion("")
	installPlugin(t, last, baseVersion)
	f.checkInitSucceeds()
	f.checkRunningVersion(baseVersion)

	// Install the new version only on a standby. The active node, which has to register that
	// version, does not have it yet.
	first := f.standby()
	installPlugin(t, first, nextVersion)
	f.checkInitFails("the plugin is not installed on " + active.Address + " (" + builtPlugins[nextVersion].FileName)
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

// A standby that lacks the plugin binary rejects catalog requests instead of forwarding them. The
// errors must not send the operator to the active node, which has the binary.
func TestInitAndAuditThroughStandbyWithoutPlugin(t *testing.T) {
	f := startInitialized(t, 3)
	standby := f.standby()
	f.connectTo(standby)
	f.restartWithoutPlugin(standby, baseVersion)

	f.checkInitFails("the plugin is not installed on " + standby.Address + ": ")
	if _, err := planInit(f.client, loopbackOptions(f.Cluster)); !openbao.IsResponseError(err) {
		t.Errorf("the error does not wrap OpenBao's response, which determines the exit code: %v", err)
	}
	checkContains(t, f.pluginFindings(), "reinstall the package openbao-plugin-auth-tpm "+baseVersion+" on "+standby.Address+", and copy ")

	installPlugin(t, standby, baseVersion)
	f.checkInitSucceeds()
	f.checkRunningVersion(baseVersion)

	f.installOnAllExcept(standby, nextVersion)
	f.checkInitFails(" or on the node that serves " + standby.Address)
	installPlugin(t, standby, nextVersion)
	f.checkInitSucceeds()
	f.checkRunningVersion(nextVersion)
}

// checkInitWithSealedNode seals the leader and checks that "omen init" fails in a new namespace
// until that node is back.
func (c *testCluster) checkInitWithSealedNode() {
	c.t.Helper()
	leader, err := c.Leader(c.t.Context())
	must.OK(c.t, err)
	leaderClient := c.client.WithAddress(leader.Address, "")
	must.OK(c.t, c.client.Err())
	standbyClient := c.client.WithAddress(c.standby().Address, "")
	must.OK(c.t, c.client.Err())
	mustWrite(c.t, c.client, "sys/namespaces/second", nil)
	start := time.Now()
	mustWrite(c.t, leaderClient, "sys/seal", nil)
	_, err = c.WaitForLeader(c.t.Context(), start)
	must.OK(c.t, err)

	c.t.Setenv("BAO_ADDR", standbyClient.Address)
	c.t.Setenv("BAO_NAMESPACE", "second")
	second, err := connect(c.t)
	must.OK(c.t, err)
	if plan, err := planInit(second, loopbackOptions(c.Cluster)); err == nil || !strings.Contains(errhint.Of(err), "unseal") {
		c.t.Errorf("with %s sealed: %+v, %v\nhint %q", leader.Name, plan, err, errhint.Of(err))
	}
	must.OK(c.t, leader.Stop())
	must.OK(c.t, leader.Start(c.t.Context()))
	c.client = second // the restarted node may still be starting
	c.waitForAllMembers()
	_, err = runInit(second, loopbackOptions(c.Cluster))
	must.OK(c.t, err)
}

type testCluster struct {
	*baotest.Cluster
	t      *testing.T
	client *openbao.Client
}

// connectTo makes n the node at BAO_ADDR.
func (c *testCluster) connectTo(n *baotest.Node) {
	c.t.Helper()
	c.t.Setenv("BAO_ADDR", n.Address)
	c.client = must.Get(connect(c.t))(c.t)
}

func (c *testCluster) installOnAllExcept(skipped *baotest.Node, version string) {
	c.t.Helper()
	for _, n := range c.Nodes {
		if n != skipped {
			installPlugin(c.t, n, version)
		}
	}
}

// waitForAllMembers waits until the leader lists every node, which takes a few seconds after a node
// starts.
func (c *testCluster) waitForAllMembers() {
	c.t.Helper()
	wait.ForSuccess(c.t, time.Minute, func(context.Context) error {
		if _, err := planInit(c.client, loopbackOptions(c.Cluster)); err != nil && strings.Contains(err.Error(), "but only these respond") {
			return err
		}
		return nil
	})
}

// restartWithoutPlugin deletes the plugin binary of a standby and restarts it. It waits for
// replication first, because the standby would crash when replaying a write below the plugin's
// mount.
func (c *testCluster) restartWithoutPlugin(standby *baotest.Node, version string) {
	c.t.Helper()
	c.waitForReplication(standby)
	must.OK(c.t, standby.Stop())
	must.OK(c.t, os.Remove(filepath.Join(standby.PluginDir(), builtPlugins[version].FileName)))
	must.OK(c.t, standby.Start(c.t.Context()))
}

// waitForReplication waits until a standby has applied all writes of the active node.
func (c *testCluster) waitForReplication(standby *baotest.Node) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Minute)
	defer cancel()
	leader, err := activeNode(ctx, c.Cluster)
	must.OK(c.t, err)
	written, _, err := leader.RaftIndex(ctx)
	must.OK(c.t, err)
	must.OK(c.t, wait.Poll(ctx, func(ctx context.Context) error {
		if _, applied, err := standby.RaftIndex(ctx); err != nil || applied < written {
			return errors.Join(fmt.Errorf("%s has applied %d of %d", standby.Name, applied, written), err)
		}
		return nil
	}))
}

// checkInitFails checks that "omen init" fails with wantErr, and that every node is still running.
func (c *testCluster) checkInitFails(wantErr string) {
	c.t.Helper()
	c.waitForAllMembers()
	if _, err := runInit(c.client, loopbackOptions(c.Cluster)); err == nil || !strings.Contains(err.Error(), wantErr) {
		c.t.Fatalf("%v", err)
	}
	for _, n := range c.Nodes {
		if !n.Running() {
			c.t.Fatalf("%s has exited", n.Name)
		}
	}
}

func (c *testCluster) checkInitSucceeds() {
	c.t.Helper()
	c.waitForAllMembers()
	_, err := runInit(c.client, loopbackOptions(c.Cluster))
	must.OK(c.t, err)
	plan, err := planInit(c.client, loopbackOptions(c.Cluster))
	must.OK(c.t, err)
	for _, s := range plan.Steps {
		c.t.Errorf("still missing: %s", s.Description)
	}
}

// checkRunningVersion checks that every node runs the given plugin version at auth/tpm, and that no
// test mount is left. An empty version means that the auth method is not mounted.
func (c *testCluster) checkRunningVersion(version string) {
	c.t.Helper()
	for _, n := range c.Nodes {
		client := c.client.WithAddress(n.Address, "")
		must.OK(c.t, c.client.Err())
		must.OK(c.t, wait.Poll(c.t.Context(), func(context.Context) error {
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

func (c *testCluster) standby() *baotest.Node {
	c.t.Helper()
	leader, err := c.Leader(c.t.Context())
	must.OK(c.t, err)
	for _, n := range c.Nodes {
		if n != leader {
			return n
		}
	}
	c.t.Fatal("no standby")
	return nil
}
