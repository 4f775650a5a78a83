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

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// releasedDeb returns the plugin's package as a released commit builds it.
func releasedDeb(t *testing.T, commit string) string {
	t.Helper()
	build := exec.CommandContext(t.Context(), "../setup/released-packages.sh", commit)
	build.Stderr = t.Output()
	dir, err := build.Output()
	must.OK(t, err)
	found, err := filepath.Glob(filepath.Join(strings.TrimSpace(string(dir)), deb.pattern))
	if err != nil || len(found) != 1 {
		t.Fatalf("packages of %s: %v, %v", commit, found, err)
	}
	return found[0]
}

// The packages of e329787 and 9b9d1d4 both contain a plugin v0.2.0, with different bytes.
func TestHostsLogInAfterUpgradeFromReleasedPlugin(t *testing.T) {
	for _, c := range []struct {
		name, registered, overwrittenBy string
		repairFirst                     bool
	}{
		{name: "e329787", registered: "e329787"},
		{name: "9b9d1d4", registered: "9b9d1d4"},
		{name: "overwritten", registered: "e329787", overwrittenBy: "9b9d1d4"},
		{name: "overwritten and repaired", registered: "e329787", overwrittenBy: "9b9d1d4", repairFirst: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := &field{Cluster: start(t, baotest.Config{Nodes: 1}), t: t, vendor: newVendor(t)}
			node := f.Nodes[0]
			deb.install(t, node, releasedDeb(t, c.registered))
			f.mountInstalled("v0.2.0")
			host := f.enrol("web")
			initialize := []string{"init", "--yes", "--address", node.Address}
			f.omen(0, "OpenBao is ready", initialize...)

			if c.overwrittenBy != "" {
				deb.install(t, node, releasedDeb(t, c.overwrittenBy))
				f.omen(10, "does not match its registered checksum", "audit")
				f.restart(node)
				if _, err := host.getIn(t.Context(), f.client(), roleKnown); err == nil {
					t.Fatal("the host logs in although the plugin was overwritten")
				}
				f.omen(10, "does not match its registered checksum", "audit")
			}
			if c.repairFirst {
				f.omen(0, "register the plugin v0.2.0 again", initialize...)
				f.in(host, roleKnown)
			}

			next := deb.made(t)
			deb.install(t, node, next)
			if c.overwrittenBy == "" || c.repairFirst {
				f.restart(node)
				f.in(host, roleKnown)
			}
			f.omen(0, "move auth/tpm from v0.2.0 to "+versionOf(next), initialize...)
			f.restart(node)
			f.in(host, roleKnown)
			f.omen(0, "nothing found", "audit")
		})
	}
}

// mountInstalled registers and mounts the plugin that a package has installed.
func (f *field) mountInstalled(version string) {
	f.t.Helper()
	command := pluginBinary + "-" + version
	binary, err := os.ReadFile(filepath.Join(f.Nodes[0].PluginFolder(), command))
	must.OK(f.t, err)
	f.write("sys/plugins/catalog/auth/tpm", map[string]any{"sha256": fmt.Sprintf("%x", sha256.Sum256(binary)), "command": command, "version": version})
	requests := method(f.t, f.vendor, f.Addresses())[0].Requests
	requests[0].Data["plugin_version"] = version
	for _, r := range requests {
		f.write(r.Path, r.Data)
	}
}

func (f *field) restart(n *baotest.Node) {
	f.t.Helper()
	must.OK(f.t, n.Stop())
	must.OK(f.t, n.Start(f.t.Context()))
}

// omen runs bin/omen as the administrator, and checks its exit code and output.
func (f *field) omen(code int, want string, args ...string) {
	f.t.Helper()
	admin, err := f.Nodes[0].Admin()
	must.OK(f.t, err)
	command := exec.CommandContext(f.t.Context(), "../../bin/omen", args...)
	command.Env = []string{"HOME=" + f.t.TempDir(), "BAO_ADDR=" + f.Nodes[0].Address, "BAO_CACERT=" + f.CAFile, "BAO_TOKEN=" + admin.Token()}
	output, err := command.CombinedOutput()
	if command.ProcessState.ExitCode() != code || !strings.Contains(string(output), want) {
		f.t.Fatalf("omen %v: want exit code %d and %q, got %v:\n%s", args, code, want, err, output)
	}
	f.t.Logf("omen %v:\n%s", args, output)
}
