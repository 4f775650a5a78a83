// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// buildDeb builds a Debian package whose /usr/bin/omen-agent has the given content.
func buildDeb(t *testing.T, name, version, arch, binary string) string {
	t.Helper()
	dir := t.TempDir()
	must.OK(t, os.Mkdir(dir+"/DEBIAN", 0o755))
	control := fmt.Sprintf("Package: %s\nVersion: %s-1\nArchitecture: %s\nMaintainer: none\nDescription: empty\n", name, version, arch)
	must.OK(t, os.WriteFile(dir+"/DEBIAN/control", []byte(control), 0o644))
	must.OK(t, os.MkdirAll(dir+"/usr/bin", 0o755))
	must.OK(t, os.WriteFile(dir+agentPath, []byte(binary), 0o755))
	file := filepath.Join(t.TempDir(), "a.deb")
	must.OK(t, exec.Command("dpkg-deb", "-Znone", "--build", dir, file).Run())
	return file
}

func buildAgentDeb(t *testing.T, version, arch, binary string) string {
	t.Helper()
	return buildDeb(t, "omen-agent", version, arch, binary)
}

// fakeAgent returns a fake omen-agent script. Its version subcommand prints version, and its verify
// subcommand runs the given shell command.
func fakeAgent(version, verify string) string {
	return "#!/bin/sh\ncase $1 in version) echo omen-agent " + version + ";; verify) " + verify + ";; esac"
}

func TestReadPackagesRejectsInvalidPackages(t *testing.T) {
	_, err := ReadPackages(t.Context(), []string{buildDeb(t, "omen", "0.3.0", "amd64", "")})
	checkError(t, err, "is the package omen", "of omen-agent")
	_, err = ReadPackages(t.Context(), []string{buildAgentDeb(t, "0.3.0", "amd64", ""), buildAgentDeb(t, "0.4.0", "arm64", "")})
	checkError(t, err, "has version 0.3.0", "of the same version")
}

func TestFullTempDirIsNotBlamedOnPackage(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	deb := buildAgentDeb(t, "0.3.0", "amd64", "")
	full := t.TempDir()
	nstest.Mount(t, "tmpfs", full, "tmpfs", 0, "size=1")
	must.OK(t, os.WriteFile(full+"/filler", []byte("x"), 0o600))
	t.Setenv("TMPDIR", full)
	_, err := ReadPackages(t.Context(), []string{deb})
	checkError(t, err, "no space left on device", full+" must be writable and have free space")
}

// upgradeTarget is a test host with a fake apt-get that unpacks omen-agent into the host's PATH.
type upgradeTarget struct{ *testSSHServer }

func newUpgradeTarget(t *testing.T) upgradeTarget {
	t.Helper()
	server := startSSHServer(t)
	server.addToKnownHosts(t)
	server.installScript(t, "systemctl", "exit 3")
	server.installScript(t, "apt-get", `for file; do :; done; dpkg-deb -f "$file" Architecture >>"$0.log"
dpkg-deb --fsys-tarfile "$file" | tar -xO ./usr/bin/omen-agent >"${0%/*}/omen-agent"`)
	return upgradeTarget{server}
}

func (u upgradeTarget) setAgent(t *testing.T, script string) {
	t.Helper()
	must.OK(t, os.WriteFile(u.binDir+"/omen-agent", []byte(script), 0o755))
}

// TestUpgrade checks that a host receives the package for its architecture if its agent is older or
// a different build. It also checks that no further host is upgraded once an upgrade has made
// "omen-agent verify" fail.
func TestUpgrade(t *testing.T) {
	const version = "v0.3.0-dev.20261226100000.720.g3be2e3f"
	const debVersion = "0.3.0~dev.20261226100000.720.g3be2e3f"
	server := newUpgradeTarget(t)
	packaged := fakeAgent(version, "echo omen-agent: error: another certificate >&2; exit 8")
	packages, err := ReadPackages(t.Context(), []string{buildAgentDeb(t, debVersion, "s390x", ""), buildAgentDeb(t, debVersion, runtime.GOARCH, packaged)})
	must.OK(t, err)
	client := &Client{Packages: packages}
	// notServing makes "omen-agent verify" fail before the upgrade, so that a failure afterwards
	// does not count against the upgrade.
	const notServing = "exit 8"
	for _, tc := range []struct {
		name, agent string
		exact       bool
		wantFrom    string
	}{
		{"newer", fakeAgent("v0.3.0", notServing), false, ""},
		{"newer, named", fakeAgent("v0.3.0", notServing), true, "v0.3.0"},
		{"older", fakeAgent("v0.2.0", notServing), false, "v0.2.0"},
		{"same build", packaged, true, ""},
		{"different build of the same version", fakeAgent(version, notServing), false, version},
		{"does not run", "#!/bin/sh\nexit 2", false, "broken"},
		{"unknown version, named", fakeAgent("dev", notServing), true, "dev"},
	} {
		server.setAgent(t, tc.agent)
		if wantFrom, err := client.Upgrade(t.Context(), server.host, tc.exact); err != nil || wantFrom != tc.wantFrom {
			t.Errorf("%s: %q, %v", tc.name, wantFrom, err)
		}
	}
	server.setAgent(t, fakeAgent("dev", notServing))
	_, err = client.Upgrade(t.Context(), server.host, false)
	checkError(t, err, "cannot tell whether", "omen apply web3 --package")

	server.setAgent(t, fakeAgent("v0.2.0", "true"))
	_, err = (&Client{Packages: packages[:1]}).Upgrade(t.Context(), server.host, false)
	checkError(t, err, "deb "+runtime.GOARCH, "once for each")
	_, err = client.Upgrade(t.Context(), server.host, false)
	checkError(t, err, "another certificate", `"omen apply web3 --package FILE" with the package of v0.2.0`)
	server.setAgent(t, fakeAgent("v0.2.0", "true"))
	_, err = client.Upgrade(t.Context(), server.host, false)
	checkError(t, err, "not upgraded, because the upgrade of web3 failed", "")
	if installed, _ := os.ReadFile(server.binDir + "/apt-get.log"); string(installed) != strings.Repeat(runtime.GOARCH+"\n", 6) {
		t.Errorf("installed: %q", installed)
	}
}

func TestUpgradeDetectsShadowedAgent(t *testing.T) {
	server := newUpgradeTarget(t)
	server.installScript(t, "apt-get", "true")
	server.setAgent(t, fakeAgent("v0.2.0", "true"))
	packages, err := ReadPackages(t.Context(), []string{buildAgentDeb(t, "0.3.0", runtime.GOARCH, "")})
	must.OK(t, err)
	_, err = (&Client{Packages: packages}).Upgrade(t.Context(), server.host, false)
	checkError(t, err, "is v0.2.0", "/usr/local/bin")
}

// rpm refuses to upgrade to the version that is already installed, so a different build has to be
// reinstalled.
func TestUpgradeReinstallsRPMOfSameVersion(t *testing.T) {
	server := newUpgradeTarget(t)
	// The real rpm runs with a separate root directory, and the omen-agent in PATH is a symlink
	// into that root.
	root := t.TempDir()
	must.OK(t, os.MkdirAll(root+"/usr/bin", 0o755))
	must.OK(t, os.Symlink(root+agentPath, server.binDir+"/omen-agent"))
	server.installScript(t, "rpm", `exec /usr/bin/rpm --root `+root+` "$@"`)
	// The install script prefers dnf, so redirect dnf too. Otherwise it would install the package
	// on the test machine.
	if dnf, err := exec.LookPath("dnf"); err == nil {
		server.installScript(t, "dnf", `exec `+dnf+` --installroot=`+root+` --releasever=1 --setopt=reposdir=/dev/null "$@"`)
	}
	for _, build := range []string{"first", "second"} {
		server.setAgent(t, fakeAgent("v0.3.0", "echo unpackaged"))
		packages, err := ReadPackages(t.Context(), []string{buildAgentRPM(t, fakeAgent("v0.3.0", "echo "+build))})
		must.OK(t, err)
		client := &Client{Packages: packages}
		for _, want := range []string{"v0.3.0", ""} { // the second call finds the same build
			if wantFrom, err := client.Upgrade(t.Context(), server.host, false); err != nil || wantFrom != want {
				t.Fatalf("%s build: replaced %q, want %q: %v", build, wantFrom, want, err)
			}
		}
	}
}

// buildAgentRPM builds an RPM package of omen-agent 0.3.0 that contains binary.
func buildAgentRPM(t *testing.T, binary string) string {
	t.Helper()
	dir := t.TempDir()
	must.OK(t, os.WriteFile(dir+"/agent", []byte(binary), 0o600))
	spec := "Name: omen-agent\nVersion: 0.3.0\nRelease: 1\nSummary: test\nLicense: none\nAutoReqProv: no\n" +
		"%global __os_install_post %{nil}\n%description\ntest\n" +
		"%install\ninstall -D " + dir + "/agent %{buildroot}" + agentPath + "\n%files\n" + agentPath + "\n"
	must.OK(t, os.WriteFile(dir+"/spec", []byte(spec), 0o600))
	build := exec.Command("rpmbuild", "-bb", "--define", "_topdir "+dir, "--define", "_rpmfilename agent.rpm", dir+"/spec")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	return dir + "/RPMS/agent.rpm"
}
