// SPDX-License-Identifier: Apache-2.0

//go:build long

package cluster_test

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestRollingUpgradeFromPackage upgrades three nodes in turn, starting from the v0.1.0 package,
// whose binary has no version in its file name. Each node restarts after it gets the new package,
// while the cluster still runs the old binary. A host keeps logging in throughout. The test then
// runs the command that the package printed, and checks that every node runs the new binary.
func TestRollingUpgradeFromPackage(t *testing.T) {
	for _, pm := range []packageManager{deb, rpm} {
		t.Run(pm.format, func(t *testing.T) {
			cl := &testCluster{Cluster: startCluster(t, baotest.Config{RaftMultiplier: 2}), t: t, vendor: newTPMVendor(t)}
			oldPackage := pm.buildLegacyPackage(t)
			newPackage := pm.currentPackage(t)
			for _, n := range cl.Nodes {
				pm.install(t, n, oldPackage)
			}
			cl.mountLegacyPlugin()
			h := cl.enrol("spire")
			// Allow retries, because a login can fail right after a node has restarted. For a short
			// time, that node issues its own challenges, which the leader rejects. A real
			// omen-agent would retry a minute later.
			cl.whileLoggingIn(h, 20*time.Second, func() error { return cl.upgradeByPackage(pm, newPackage) })
			version := packageVersion(newPackage)
			cl.waitForPluginVersion(version, pluginBinary+"-"+version)
			for _, n := range cl.Nodes {
				for _, oldBinary := range []string{pluginBinary, pluginBinary + "-v0.1.9"} {
					if _, err := os.Stat(filepath.Join(n.PluginDir(), oldBinary)); err != nil {
						t.Errorf("%s: %v", n.Name, err)
					}
				}
			}
		})
	}
}

// A packageManager describes how to build and install packages of one format.
type packageManager struct {
	format string
	// installArgs is the command that installs a package, whose path is appended. The placeholder
	// {db} is replaced with the node's package database directory.
	installArgs []string
	fileGlob    string // matches the package that "make packages" writes
	buildScript string // builds a package in $3 that installs the binary $1 at path $2
}

var deb = packageManager{
	format: "deb", installArgs: []string{"dpkg", "--admindir={db}", "--force-depends", "--install"},
	fileGlob: pluginBinary + "_*_" + runtime.GOARCH + ".deb",
	buildScript: `mkdir -p "$3/root/DEBIAN"
printf 'Package: %s\nVersion: 0.1.0-1\nArchitecture: all\nMaintainer: nobody <nobody@example.org>\nDescription: as v0.1.0 was\n' ` + pluginBinary + ` >"$3/root/DEBIAN/control"
install -D -m 0755 "$1" "$3/root$2"
echo older >"$3/root$2-v0.1.9"
dpkg-deb --root-owner-group --build "$3/root" "$3/released.deb"`,
}

var rpm = packageManager{
	format: "rpm", installArgs: []string{"rpm", "--dbpath={db}", "--nodeps", "--upgrade"},
	fileGlob: pluginBinary + "-*." + map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[runtime.GOARCH] + ".rpm",
	buildScript: `printf '%s\n' 'Name: ` + pluginBinary + `' 'Version: 0.1.0' 'Release: 1' 'Summary: as v0.1.0 was' 'License: none' 'BuildArch: noarch' \
	'%global _binaries_in_noarch_packages_terminate_build 0' '%global __os_install_post %{nil}' '%description' 'x' \
	'%install' "install -D -m 0755 $1 %{buildroot}$2" "echo older >%{buildroot}$2-v0.1.9" '%files' "$2" "$2-v0.1.9" >"$3/spec"
rpmbuild -bb --quiet --define "_topdir $3" --define "_rpmdir $3" "$3/spec"
mv "$3"/noarch/*.rpm "$3/released.rpm"`,
}

// pluginDir is the directory in which the packages install the plugin binaries.
const pluginDir = "/usr/lib/openbao/plugins"

// buildLegacyPackage builds a package that resembles the earliest ones: it has no maintainer
// scripts, and its binary has no version in its name. The package also contains a file with a
// version in its name, as later packages do.
func (pm packageManager) buildLegacyPackage(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	mustOutput(t, "sh", "-ec", pm.buildScript, "sh", pluginForVersion(pluginVersions[0]).Binary, pluginDir+"/"+pluginBinary, dir)
	return filepath.Join(dir, "released."+pm.format)
}

// currentPackage returns the path of the package that "make packages" built from this source tree.
func (pm packageManager) currentPackage(t *testing.T) string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join("../../dist/out", pm.fileGlob))
	must.OK(t, err)
	if len(found) != 1 {
		t.Fatalf("packages %v: run make packages", found)
	}
	path, err := filepath.Abs(found[0])
	must.OK(t, err)
	return path
}

// packageVersion returns the plugin's version from the file name of its .deb or .rpm.
func packageVersion(path string) string {
	version := regexp.MustCompile(`\d+\.\d+\.\d+[^-]*`).FindString(filepath.Base(path))
	return "v" + strings.Replace(version, "~", "-", 1)
}

// install installs a package on a node, and returns the package manager's output. The package
// manager runs in a private mount namespace with a temporary overlay on /usr. Only the node's own
// plugin directory and package database are changed permanently.
func (pm packageManager) install(t *testing.T, n *baotest.Node, path string) string {
	t.Helper()
	const enterScript = `mount -t tmpfs none "$1"
mkdir "$1/upper" "$1/work"
mount -t overlay -o "lowerdir=/usr,upperdir=$1/upper,workdir=$1/work" none /usr
mkdir -p "$2"
mount --bind "$3" "$2"
shift 3
exec "$@"`
	dbDir := filepath.Join(filepath.Dir(n.PluginDir()), pm.format)
	for _, dir := range []string{"info", "updates"} { // dpkg requires these directories
		must.OK(t, os.MkdirAll(filepath.Join(dbDir, dir), 0o700))
	}
	status, err := os.OpenFile(filepath.Join(dbDir, "status"), os.O_CREATE, 0o600)
	must.OK(t, err)
	must.OK(t, status.Close())
	args := []string{"--mount", "sh", "-ec", enterScript, "sh", t.TempDir(), pluginDir, n.PluginDir()}
	for _, arg := range append(pm.installArgs, path) {
		args = append(args, strings.ReplaceAll(arg, "{db}", dbDir))
	}
	return mustOutput(t, "unshare", args...)
}

func mustOutput(t *testing.T, name string, args ...string) string {
	t.Helper()
	output, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", name, args, err, output)
	}
	return string(output)
}

// mountLegacyPlugin registers the binary of the legacy package, following the documentation of that
// release, and mounts the auth method.
func (cl *testCluster) mountLegacyPlugin() {
	cl.t.Helper()
	text, err := os.ReadFile(pluginForVersion(pluginVersions[0]).Binary)
	must.OK(cl.t, err)
	cl.write("sys/plugins/catalog/auth/tpm", map[string]any{
		"sha256": fmt.Sprintf("%x", sha256.Sum256(text)), "command": pluginBinary, "version": pluginVersions[0],
	})
	for _, r := range authMethodRequests(cl.t, cl.vendor, cl.Addresses())[0].Requests {
		cl.write(r.Path, r.Data)
	}
}

// upgradeByPackage installs the new package on each node and restarts the node, with the leader
// last. It then runs "omen init", as the package instructs.
func (cl *testCluster) upgradeByPackage(pm packageManager, path string) error {
	ctx := cl.t.Context()
	leader, err := cl.Leader(ctx)
	if err != nil {
		return err
	}
	nodes := slices.DeleteFunc(slices.Clone(cl.Nodes), func(n *baotest.Node) bool { return n == leader })
	output := ""
	for _, n := range append(nodes, leader) {
		output = pm.install(cl.t, n, path)
		if err := n.Stop(); err != nil {
			return err
		}
		if err := n.Start(ctx); err != nil {
			return err
		}
	}
	if !regexp.MustCompile(`(?m)^ +omen init$`).MatchString(output) {
		return fmt.Errorf("the package did not print omen init: %s", output)
	}
	cl.waitForHeartbeats()
	// The cluster was set up by hand, so omen init needs its address.
	cl.runOmen(0, "to "+packageVersion(path), "init", "--yes", "--address", cl.Nodes[0].Address)
	return nil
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
