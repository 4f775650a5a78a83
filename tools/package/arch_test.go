// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/tools/program"
)

// pacmanArgs returns the arguments that make pacman install into root, with a temporary database.
// options is added to pacman.conf.
func pacmanArgs(t *testing.T, root, options string) []string {
	t.Helper()
	dbDir := t.TempDir()
	config := filepath.Join(dbDir, "pacman.conf")
	check(t, os.WriteFile(config, []byte("[options]\nArchitecture = x86_64 aarch64\n"+options+"\n"), 0o600))
	return []string{"--config", config, "--root", root, "--dbpath", dbDir, "--cachedir", dbDir, "--logfile", dbDir + "/log", "--noconfirm"}
}

// testFormatsInstallSameFiles installs the packages with rpm, pacman and tar, and compares the
// resulting trees.
func (b builder) testFormatsInstallSameFiles(t *testing.T) {
	for arch, machine := range map[string]string{"amd64": "x86_64", "arm64": "aarch64"} {
		rpmRoot, pacmanRoot, tarRoot := t.TempDir(), t.TempDir(), t.TempDir()
		pacman := pacmanArgs(t, pacmanRoot, "SigLevel = Never")
		for _, spec := range testSpecs() {
			name := filepath.Join(b.OutDir, spec.program)
			mustRun(t, "rpm", "--root", rpmRoot, "--dbpath", "/books", "--install", "--nodeps", "--noscripts", "--ignorearch", name+"-9.8.7~rc.1-1."+machine+".rpm")
			mustRun(t, "pacman", append(pacman, "--upgrade", "-dd", "--noscriptlet", name+"-9.8.7rc.1-1-"+machine+".pkg.tar.zst")...)
			mustRun(t, "pacman", append(pacman, "--query", "--check", "--check", spec.program)...)
			mustRun(t, "tar", "-C", tarRoot, "-xf", name+"-9.8.7-rc.1-linux-"+arch+".tar.gz")
		}
		check(t, os.RemoveAll(rpmRoot+"/books"))
		modes := func(root string) []string {
			return slices.Sorted(strings.Lines(mustRun(t, "find", root, "-mindepth", "1", "-printf", `%P %M %u %g %l\n`)))
		}
		for _, root := range []string{pacmanRoot, tarRoot} {
			mustRun(t, "diff", "--recursive", "--no-dereference", rpmRoot, root)
			if got, want := modes(root), modes(rpmRoot); !slices.Equal(got, want) {
				t.Errorf("%v, want %v", got, want)
			}
		}
	}
	list := mustRun(t, "tar", "-tf", filepath.Join(b.OutDir, "omen-agent-9.8.7-rc.1-linux-amd64.tar.gz"))
	for line := range strings.Lines(list) {
		if !strings.Contains(line, "omen-") && !strings.Contains(line, "agent.toml") {
			t.Errorf("the archive has %s, which belongs to the system", line)
		}
	}
}

// An archRoot is a chroot in which pacman can run install scripts. Its systemctl is a fake that
// prints its arguments.
type archRoot struct {
	path   string
	pacman []string
}

func newArchRoot(t *testing.T) archRoot {
	t.Helper()
	root := t.TempDir()
	for _, name := range []string{"bash", "mkdir", "rmdir", "ln", "rm", "cat", "sha256sum"} {
		path := "/usr/bin/" + name
		mustRun(t, "cp", append([]string{"--parents", "--dereference", "-t", root, path}, regexp.MustCompile(`/\S+`).FindAllString(mustRun(t, "ldd", path), -1)...)...)
	}
	check(t, os.Symlink("bash", root+"/usr/bin/sh")) // /bin/sh is bash on Arch Linux
	check(t, os.Symlink("usr/bin", root+"/bin"))
	check(t, os.MkdirAll(root+"/run/systemd/system", 0o755))
	check(t, os.WriteFile(root+"/usr/bin/systemctl", []byte(fakeProgram), 0o755))
	return archRoot{root, pacmanArgs(t, root, "SigLevel = Never")}
}

// fakeProgram is a shell script that prints its name and arguments.
const fakeProgram = "#!/bin/sh\necho \"called: ${0##*/} $*\"\n"

// run runs pacman, and returns the calls that the install scripts made to fake programs.
func (r archRoot) run(t *testing.T, args ...string) (calls []string) {
	t.Helper()
	out := mustRun(t, "pacman", slices.Concat(r.pacman, args)...)
	if strings.Contains(out, "error:") || strings.Contains(out, "not found") {
		t.Errorf("pacman %v:\n%s", args, out)
	}
	for _, match := range regexp.MustCompile(`called: (.*)`).FindAllStringSubmatch(out, -1) {
		calls = append(calls, match[1])
	}
	return calls
}

// install builds and installs a package whose binary is fakeProgram, and returns the calls that its
// scripts made.
func (r archRoot) install(t *testing.T, version string, spec packageSpec) []string {
	t.Helper()
	b := builder{Version: version, Date: testDate, SourceDir: repoRoot, OutDir: t.TempDir(), workDir: t.TempDir()}
	check(t, os.WriteFile(b.workDir+"/program", []byte(fakeProgram), 0o600))
	check(t, b.writeFormats(spec, "amd64", b.workDir+"/program", nil))
	return r.run(t, "--upgrade", "-dd", filepath.Join(b.OutDir, spec.program+"-"+pacmanVersion(version)+"-1-x86_64.pkg.tar.zst"))
}

// TestArchAgentScriptsManageUnits checks that the agent's Arch package behaves like its .rpm, whose
// scripts are tested in test/systemd.
func TestArchAgentScriptsManageUnits(t *testing.T) {
	r, spec := newArchRoot(t), agentPackage(generatedFiles{})
	const units, reload = "omen-agent.service omen-agent-unseal.service", "systemctl daemon-reload"
	wantCalls := func(got []string, calls ...string) {
		t.Helper()
		if !slices.Equal(got, calls) {
			t.Errorf("%q, want %q", got, calls)
		}
	}
	wantCalls(r.install(t, "v1.0.0", spec), "systemctl --no-reload preset "+units, reload)
	wantCalls(r.install(t, "v1.0.1", spec), reload, reload, "systemctl try-restart omen-agent.service")
	wantCalls(r.run(t, "--remove", spec.program), "systemctl --no-reload disable --now omen-agent-join.service",
		"systemctl --no-reload disable --now "+units, "omen-agent --log-level=error detach", reload)
}

// TestArchOperatorPackageRemovalWarning checks that removing omen warns that OpenBao is no longer
// unsealed automatically. An upgrade must not warn, and must not start the unit.
func TestArchOperatorPackageRemovalWarning(t *testing.T) {
	r, spec := newArchRoot(t), operatorPackage(generatedFiles{})
	if calls := r.install(t, "v1.0.0", spec); len(calls) > 0 {
		t.Errorf("without key shares: %q", calls)
	}
	check(t, os.MkdirAll(r.path+"/var/lib/omen", 0o700))
	check(t, os.WriteFile(r.path+"/var/lib/omen/auto-unseal.json", nil, 0o600))
	// The script calls daemon-reload, but discards its output, so that call is not listed.
	if calls := r.install(t, "v1.0.1", spec); len(calls) > 0 {
		t.Errorf("upgrade: %q", calls)
	}
	out := mustRun(t, "pacman", append(r.pacman, "--remove", spec.program)...)
	log, err := os.ReadFile(r.pacman[slices.Index(r.pacman, "--logfile")+1])
	check(t, err)
	const wantWarning = "You will have to unseal OpenBao manually"
	if !strings.Contains(out, wantWarning) || !strings.Contains(out, "stop omen-auto-unseal.service") || strings.Count(string(log), wantWarning) != 1 {
		t.Errorf("%s\n%s", out, log)
	}
}

// OpenBao may still be running an old plugin binary, so neither an upgrade nor a removal may delete
// it.
func TestArchPackageKeepsPluginBinaries(t *testing.T) {
	r, versions := newArchRoot(t), []string{"v1.0.0", "v1.0.1"}
	for _, version := range versions {
		r.install(t, version, pluginPackage(version))
	}
	r.run(t, "--remove", program.Plugin)
	if got, want := mustRun(t, "ls", "-A", r.path+pluginDir), program.Plugin+"-v1.0.0\n"+program.Plugin+"-v1.0.1\n"; got != want {
		t.Errorf("the plugin directory contains\n%s", got)
	}
}

func TestPacmanSortsPrereleaseBeforeRelease(t *testing.T) {
	for _, prerelease := range []string{"v1.2.3-rc.1", "v1.2.3-1", "v1.2.3-a-b"} {
		r := archRoot{pacman: pacmanArgs(t, t.TempDir(), "SigLevel = Never")}
		r.install(t, prerelease, packageSpec{program: "omen", summary: "a test", binaryPath: "/usr/bin/omen"})
		r.run(t, "--deptest", "omen<1.2.3", "omen>1.2.2")
	}
}
