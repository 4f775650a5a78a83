// SPDX-License-Identifier: Apache-2.0

package cluster_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// testPluginUpgrades upgrades the plugin twice: first through the servers' configuration files, and
// then through the API. Meanwhile a host logs in repeatedly, and each login may start over at most
// once. This must be the last subtest of TestThreeNodeCluster.
func (cl *testCluster) testPluginUpgrades(h *testHost) {
	cl.t.Run("declared", func(t *testing.T) { cl.withT(t).checkUpgrade(h, pluginVersions[1], cl.upgradeViaConfig) })
	cl.t.Run("registered", func(t *testing.T) { cl.withT(t).checkUpgrade(h, pluginVersions[2], cl.upgradeViaAPI) })
}

// checkUpgrade calls change to upgrade to version, and checks which version runs before and after.
func (cl *testCluster) checkUpgrade(h *testHost, version string, change func(version string) error) {
	before := pluginVersions[slices.Index(pluginVersions, version)-1]
	cl.waitForPluginVersion(before, pluginForVersion(before).Command())
	cl.whileLoggingIn(h, 0, func() error { return change(version) })
	cl.waitForPluginVersion(version, pluginForVersion(version).Command())
}

// whileLoggingIn runs change while h logs in repeatedly. A failed login is retried for
// retryTimeout.
func (cl *testCluster) whileLoggingIn(h *testHost, retryTimeout time.Duration, change func() error) {
	cl.t.Helper()
	var changeErr error
	done := make(chan struct{})
	go func() {
		defer close(done)
		changeErr = change()
	}()
	count, retries, err := cl.loginLoop(h, retryTimeout, done)
	<-done
	must.OK(cl.t, changeErr)
	if err != nil {
		cl.t.Fatalf("after %d logins, %d of them on the second attempt: %v", count, retries, err)
	}
	cl.t.Logf("%d logins, %d of them on the second attempt", count, retries)
}

// loginLoop logs h in repeatedly until done is closed, and then once more. It returns the number of
// logins, and how often a login had to start over.
func (cl *testCluster) loginLoop(h *testHost, retryTimeout time.Duration, done <-chan struct{}) (count, retries int, err error) {
	client := cl.client()
	for finished := false; !finished; count++ {
		select {
		case <-done:
			finished = true
		default:
		}
		ctx, cancel := context.WithTimeout(cl.t.Context(), retryTimeout)
		err := wait.Poll(ctx, func(context.Context) error {
			attempts, err := h.authenticate(cl.t.Context(), client, roleKnown)
			retries += attempts - 1
			return err
		})
		cancel()
		if err != nil {
			return count, retries, err
		}
	}
	return count, retries, nil
}

// waitForPluginVersion waits until every node reports the given plugin version, and runs a plugin
// process named program. Standbys reload the plugin shortly after the leader.
func (cl *testCluster) waitForPluginVersion(version, program string) {
	cl.t.Helper()
	ctx, cancel := context.WithTimeout(cl.t.Context(), 30*time.Second)
	defer cancel()
	for _, n := range cl.Nodes {
		must.OK(cl.t, wait.Poll(ctx, func(ctx context.Context) error { return checkPluginVersion(ctx, n, version, program) }))
	}
}

func checkPluginVersion(ctx context.Context, n *baotest.Node, version, program string) error {
	client, err := n.AdminClient()
	if err != nil {
		return err
	}
	mounts, err := client.Sys().ListAuthWithContext(ctx)
	if err != nil {
		return err
	}
	if got := mounts["tpm/"].RunningVersion; got != version {
		return fmt.Errorf("%s reports version %s, want %s", n.Name, got, version)
	}
	processes, err := n.PluginProcesses()
	if err == nil && (len(processes) != 1 || processes[0].Program != program) {
		err = fmt.Errorf("%s runs %v, want %s", n.Name, processes, program)
	}
	return err
}

// upgradeViaConfig declares the version in each node's configuration and restarts the node, with
// the leader last. It then switches the mount to that version.
func (cl *testCluster) upgradeViaConfig(version string) error {
	ctx := cl.t.Context()
	leader, err := cl.Leader(ctx)
	if err != nil {
		return err
	}
	nodes := slices.DeleteFunc(slices.Clone(cl.Nodes), func(n *baotest.Node) bool { return n == leader })
	for _, n := range append(nodes, leader) {
		if err := n.DeclarePlugin(pluginForVersion(version)); err != nil {
			return err
		}
		if err := n.Stop(); err != nil {
			return err
		}
		if err := n.Start(ctx); err != nil {
			return err
		}
	}
	return cl.switchPluginVersion(version)
}

// upgradeViaAPI copies the version to each node's plugin directory and registers it in the plugin
// catalog. It then switches the mount to that version.
func (cl *testCluster) upgradeViaAPI(version string) error {
	var digest string
	for _, n := range cl.Nodes {
		var err error
		digest, err = n.InstallPlugin(pluginForVersion(version))
		if err != nil {
			return err
		}
	}
	_, err := cl.Nodes[0].Write(cl.t.Context(), "sys/plugins/catalog/auth/tpm", map[string]any{
		"sha256": digest, "command": pluginForVersion(version).Command(), "version": version,
	})
	if err != nil {
		return err
	}
	return cl.switchPluginVersion(version)
}

// switchPluginVersion tunes the mount to use version, and reloads the plugin on all nodes.
func (cl *testCluster) switchPluginVersion(version string) error {
	ctx := cl.t.Context()
	leader, err := cl.Leader(ctx)
	if err != nil {
		return err
	}
	if _, err := leader.Write(ctx, "sys/"+authMount+"/tune", map[string]any{"plugin_version": version}); err != nil {
		return err
	}
	_, err = leader.Write(ctx, "sys/plugins/reload/backend", map[string]any{"plugin": "tpm", "scope": "global"})
	return err
}
