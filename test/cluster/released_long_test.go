// SPDX-License-Identifier: Apache-2.0

//go:build long

package cluster_test

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/releases"
	"funlab.casa/omen/internal/testutil/wait"
)

// releasedDeb builds the plugin's .deb from a released commit, and returns its path.
func releasedDeb(t *testing.T, commit string) string {
	t.Helper()
	build := exec.CommandContext(t.Context(), "../setup/released-packages.sh", commit)
	build.Stderr = t.Output()
	dir, err := build.Output()
	must.OK(t, err)
	found, err := filepath.Glob(filepath.Join(strings.TrimSpace(string(dir)), deb.fileGlob))
	if err != nil || len(found) != 1 {
		t.Fatalf("packages of %s: %v, %v", commit, found, err)
	}
	return found[0]
}

// TestUpgradeFromReleasedPlugin checks that hosts can log in after an upgrade from the packages of
// v0.2a and v0.2b. Both packages contain a plugin v0.2.0, but the binaries differ.
// Installing one over the other therefore invalidates the registered checksum.
func TestUpgradeFromReleasedPlugin(t *testing.T) {
	for _, tc := range []struct {
		name, registered, overwrittenBy string
		repairFirst                     bool
	}{
		{name: "v0.2a", registered: releases.V02a},
		{name: "v0.2b", registered: releases.V02b},
		{name: "overwritten", registered: releases.V02a, overwrittenBy: releases.V02b},
		{name: "overwritten and repaired", registered: releases.V02a, overwrittenBy: releases.V02b, repairFirst: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			cl := &testCluster{Cluster: startCluster(t, baotest.Config{Nodes: 1}), t: t, vendor: newTPMVendor(t)}
			node := cl.Nodes[0]
			deb.install(t, node, releasedDeb(t, tc.registered))
			cl.mountInstalledPlugin("v0.2.0")
			host := cl.enrol("web")
			initArgs := []string{"init", "--yes", "--address", node.Address}
			cl.runOmen(0, "OpenBao is ready", initArgs...)

			if tc.overwrittenBy != "" {
				deb.install(t, node, releasedDeb(t, tc.overwrittenBy))
				cl.runOmen(10, "does not match its registered checksum", "audit")
				cl.restart(node)
				if _, err := host.authenticate(t.Context(), cl.client(), roleKnown); err == nil {
					t.Fatal("the host logs in although the plugin was overwritten")
				}
				cl.runOmen(10, "does not match its registered checksum", "audit")
			}
			if tc.repairFirst {
				cl.runOmen(0, "register the plugin v0.2.0 again", initArgs...)
				cl.mustLogin(host, roleKnown)
			}

			newPackage := deb.currentPackage(t)
			deb.install(t, node, newPackage)
			if tc.overwrittenBy == "" || tc.repairFirst {
				cl.restart(node)
				cl.mustLogin(host, roleKnown)
			}
			cl.runOmen(0, "upgrade the plugin of auth/tpm from v0.2.0 to "+packageVersion(newPackage), initArgs...)
			cl.restart(node)
			cl.mustLogin(host, roleKnown)
			cl.runOmen(0, "no problems found", "audit")
		})
	}
}

// mountInstalledPlugin registers and mounts the plugin that a package has installed.
func (cl *testCluster) mountInstalledPlugin(version string) {
	cl.t.Helper()
	command := pluginBinary + "-" + version
	binary, err := os.ReadFile(filepath.Join(cl.Nodes[0].PluginDir(), command))
	must.OK(cl.t, err)
	cl.write("sys/plugins/catalog/auth/tpm", map[string]any{"sha256": fmt.Sprintf("%x", sha256.Sum256(binary)), "command": command, "version": version})
	requests := authMethodRequests(cl.t, cl.vendor, cl.Addresses())[0].Requests
	requests[0].Data["plugin_version"] = version
	for _, r := range requests {
		cl.write(r.Path, r.Data)
	}
}

func (cl *testCluster) restart(n *baotest.Node) {
	cl.t.Helper()
	must.OK(cl.t, n.Stop())
	must.OK(cl.t, n.Start(cl.t.Context()))
}

// waitForHeartbeats waits until the leader lists every node in sys/ha-status. A standby is missing
// from that list until its first heartbeat to a new leader, and "omen init" then refuses to run.
func (cl *testCluster) waitForHeartbeats() {
	cl.t.Helper()
	client := must.Get(cl.Nodes[0].AdminClient())(cl.t)
	wait.For(cl.t, time.Minute, "the leader to list every node", func() bool {
		status, err := client.Sys().HAStatusWithContext(cl.t.Context())
		return err == nil && len(status.Nodes) == len(cl.Nodes)
	})
}

// runOmen runs bin/omen as the administrator, and checks its exit code and that its output contains
// want.
func (cl *testCluster) runOmen(code int, want string, args ...string) {
	cl.t.Helper()
	admin, err := cl.Nodes[0].AdminClient()
	must.OK(cl.t, err)
	command := exec.CommandContext(cl.t.Context(), "../../bin/omen", args...)
	command.Env = []string{"HOME=" + cl.t.TempDir(), "BAO_ADDR=" + cl.Nodes[0].Address, "BAO_CACERT=" + cl.CAFile, "BAO_TOKEN=" + admin.Token()}
	output, err := command.CombinedOutput()
	if command.ProcessState.ExitCode() != code || !strings.Contains(string(output), want) {
		cl.t.Fatalf("omen %v: want exit code %d and %q, got %v:\n%s", args, code, want, err, output)
	}
	cl.t.Logf("omen %v:\n%s", args, output)
}
