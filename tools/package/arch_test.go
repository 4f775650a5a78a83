// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/tools/output"
	"funlab.casa/omen/tools/program"
)

// pacmanIn returns the arguments with which pacman works in a root of its own.
func pacmanIn(t *testing.T, root, options string) []string {
	t.Helper()
	books := t.TempDir()
	config := filepath.Join(books, "pacman.conf")
	check(t, os.WriteFile(config, []byte("[options]\nArchitecture = x86_64 aarch64\n"+options+"\n"), 0o600))
	return []string{"--config", config, "--root", root, "--dbpath", books, "--cachedir", books, "--logfile", books + "/log", "--noconfirm"}
}

// testSameFiles installs the packages with rpm, pacman and tar, and compares what they leave.
func (b batch) testSameFiles(t *testing.T) {
	for arch, machine := range map[string]string{"amd64": "x86_64", "arm64": "aarch64"} {
		byRPM, byPacman, byTar := t.TempDir(), t.TempDir(), t.TempDir()
		pacman := pacmanIn(t, byPacman, "SigLevel = Never")
		for _, d := range described() {
			name := filepath.Join(b.Out, d.program)
			outputOf(t, "rpm", "--root", byRPM, "--dbpath", "/books", "--install", "--nodeps", "--noscripts", "--ignorearch", name+"-9.8.7~rc.1-1."+machine+".rpm")
			outputOf(t, "pacman", append(pacman, "--upgrade", "-dd", "--noscriptlet", name+"-9.8.7rc.1-1-"+machine+".pkg.tar.zst")...)
			outputOf(t, "pacman", append(pacman, "--query", "--check", "--check", d.program)...)
			outputOf(t, "tar", "-C", byTar, "-xf", name+"-9.8.7-rc.1-linux-"+arch+".tar.gz")
		}
		check(t, os.RemoveAll(byRPM+"/books"))
		modes := func(root string) []string {
			return slices.Sorted(strings.Lines(outputOf(t, "find", root, "-mindepth", "1", "-printf", `%P %M %u %g %l\n`)))
		}
		for _, root := range []string{byPacman, byTar} {
			outputOf(t, "diff", "--recursive", "--no-dereference", byRPM, root)
			if got, want := modes(root), modes(byRPM); !slices.Equal(got, want) {
				t.Errorf("%v, want %v", got, want)
			}
		}
	}
	list := outputOf(t, "tar", "-tf", filepath.Join(b.Out, "omen-agent-9.8.7-rc.1-linux-amd64.tar.gz"))
	for line := range strings.Lines(list) {
		if !strings.Contains(line, "omen-agent") && !strings.Contains(line, "agent.toml") {
			t.Errorf("the archive has %s, which belongs to the system", line)
		}
	}
}

// An archRoot is a root in which pacman runs the scripts. Its systemctl notes what it is asked.
type archRoot struct {
	path   string
	pacman []string
}

func newArchRoot(t *testing.T) archRoot {
	t.Helper()
	root := t.TempDir()
	for _, name := range []string{"bash", "mkdir", "rmdir", "ln", "rm", "cat", "sha256sum"} {
		path := "/usr/bin/" + name
		outputOf(t, "cp", append([]string{"--parents", "--dereference", "-t", root, path}, regexp.MustCompile(`/\S+`).FindAllString(outputOf(t, "ldd", path), -1)...)...)
	}
	check(t, os.Symlink("bash", root+"/usr/bin/sh")) // as on Arch
	check(t, os.Symlink("usr/bin", root+"/bin"))
	check(t, os.MkdirAll(root+"/run/systemd/system", 0o755))
	check(t, os.WriteFile(root+"/usr/bin/systemctl", []byte(noting), 0o755))
	return archRoot{root, pacmanIn(t, root, "SigLevel = Never")}
}

// noting is a program that says how it was called.
const noting = "#!/bin/sh\necho \"called: ${0##*/} $*\"\n"

// run runs pacman, and returns the calls that the scripts made.
func (r archRoot) run(t *testing.T, args ...string) (calls []string) {
	t.Helper()
	said := outputOf(t, "pacman", slices.Concat(r.pacman, args)...)
	if strings.Contains(said, "error:") || strings.Contains(said, "not found") {
		t.Errorf("pacman %v:\n%s", args, said)
	}
	for _, found := range regexp.MustCompile(`called: (.*)`).FindAllStringSubmatch(said, -1) {
		calls = append(calls, found[1])
	}
	return calls
}

// install installs a package whose program only says how it was called.
func (r archRoot) install(t *testing.T, version string, d description) []string {
	t.Helper()
	b := batch{Order: output.Order{Version: version, Date: testDate, Source: repository, Out: t.TempDir()}, work: t.TempDir()}
	check(t, os.WriteFile(b.work+"/program", []byte(noting), 0o600))
	check(t, b.writeFormats(d, "amd64", b.work+"/program", nil))
	return r.run(t, "--upgrade", "-dd", filepath.Join(b.Out, d.program+"-"+pacmanVersion(version)+"-1-x86_64.pkg.tar.zst"))
}

// The scripts of the agent's Arch package do what those of its .rpm do, which run in test/systemd.
func TestArchAgent(t *testing.T) {
	r, d := newArchRoot(t), agentPackage(saying{})
	const units, reload = "omen-agent.service omen-agent-unseal.service", "systemctl daemon-reload"
	want := func(got []string, calls ...string) {
		t.Helper()
		if !slices.Equal(got, calls) {
			t.Errorf("%q, want %q", got, calls)
		}
	}
	want(r.install(t, "v1.0.0", d), "systemctl --no-reload preset "+units, reload)
	want(r.install(t, "v1.0.1", d), reload, reload, "systemctl try-restart omen-agent.service")
	want(r.run(t, "--remove", d.program), "systemctl --no-reload disable --now omen-agent-join.service",
		"systemctl --no-reload disable --now "+units, "omen-agent --log-level=error detach", reload)
}

// A removal of omen says that OpenBao no longer opens itself. An upgrade does not, and starts nothing.
func TestArchOperator(t *testing.T) {
	r, d := newArchRoot(t), operatorPackage(saying{})
	if calls := r.install(t, "v1.0.0", d); len(calls) > 0 {
		t.Errorf("without key shares: %q", calls)
	}
	check(t, os.MkdirAll(r.path+"/var/lib/omen", 0o700))
	check(t, os.WriteFile(r.path+"/var/lib/omen/auto-unseal.json", nil, 0o600))
	if calls := r.install(t, "v1.0.1", d); len(calls) > 0 { // the output of daemon-reload is dropped
		t.Errorf("upgrade: %q", calls)
	}
	said := outputOf(t, "pacman", append(r.pacman, "--remove", d.program)...)
	log, err := os.ReadFile(r.pacman[slices.Index(r.pacman, "--logfile")+1])
	check(t, err)
	const waits = "OpenBao waits for people"
	if !strings.Contains(said, waits) || !strings.Contains(said, "stop omen-auto-unseal.service") || strings.Count(string(log), waits) != 1 {
		t.Errorf("%s\n%s", said, log)
	}
}

// OpenBao finds the program that it runs after an upgrade, and after the package is removed.
func TestArchPlugin(t *testing.T) {
	r, versions := newArchRoot(t), []string{"v1.0.0", "v1.0.1"}
	for _, version := range versions {
		r.install(t, version, pluginPackage(version))
	}
	r.run(t, "--remove", program.Plugin)
	if got, want := outputOf(t, "ls", "-A", r.path+pluginFolder), program.Plugin+"-v1.0.0\n"+program.Plugin+"-v1.0.1\n"; got != want {
		t.Errorf("the folder has\n%s", got)
	}
}

// For pacman a release is newer than its candidates.
func TestPacmanVersion(t *testing.T) {
	for _, before := range []string{"v1.2.3-rc.1", "v1.2.3-1", "v1.2.3-a-b"} {
		r := archRoot{pacman: pacmanIn(t, t.TempDir(), "SigLevel = Never")}
		r.install(t, before, description{program: "omen", summary: "a test", where: "/usr/bin/omen"})
		r.run(t, "--deptest", "omen<1.2.3", "omen>1.2.2")
	}
}
