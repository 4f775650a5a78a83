// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	semver "github.com/hashicorp/go-version"

	"funlab.casa/omen/tools/program"
)

// sourceTree is a directory with the files that determine the version.
type sourceTree struct {
	t   *testing.T
	dir string
}

func newRepository(t *testing.T) sourceTree {
	t.Helper()
	s := sourceTree{t, t.TempDir()}
	copyFiles := exec.Command("cp", "--parents", "-t", s.dir, "Makefile", ".gitattributes", ".gitignore", "tools/version.sh", "internal/util/buildinfo/build.go")
	copyFiles.Dir = repoRoot
	check(t, copyFiles.Run())
	// If the tests run in an unpacked archive, git has already replaced the script's placeholder.
	s.shell(`sed -Ei "s/^archived='[0-9]+ [0-9a-f]+'/archived='\$Format:%ct %H\$'/" tools/version.sh`)
	s.shell("git init -q")
	return s
}

func (s sourceTree) shell(script string) string {
	s.t.Helper()
	command := exec.Command("sh", "-ec", script)
	command.Dir = s.dir
	command.Stderr = s.t.Output()
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + s.dir}
	output, err := command.Output()
	if err != nil {
		s.t.Fatalf("%s: %v", script, err)
	}
	return strings.TrimSpace(string(output))
}

func (s sourceTree) commit(date string) {
	s.t.Helper()
	s.shell("git add -A; GIT_COMMITTER_DATE=" + date + " git -c user.name=test -c user.email=test@example.test commit -q --allow-empty -m test")
}

// version returns the version that make computes when it is run with args.
func (s sourceTree) version(args ...string) string {
	s.t.Helper()
	version := s.shell("make -s --eval 'print: ; @echo $(VERSION)' print " + strings.Join(args, " "))
	check(s.t, program.CheckVersion(version))
	return version
}

// derive runs a script that fills the new directory $to, and returns that directory as a source
// tree.
func (s sourceTree) derive(script string) sourceTree {
	s.t.Helper()
	derived := sourceTree{s.t, s.t.TempDir()}
	s.shell("to=" + derived.dir + "; " + script)
	return derived
}

func TestVersionsSortInCommitOrder(t *testing.T) {
	s := newRepository(t)
	s.commit("2026-12-26T09:59:59Z")
	versions := []string{"v0.2.0", s.derive("cp -r * $to").version(), s.version()}

	s.shell("echo change >file")
	versions = append(versions, s.version())
	// Create commits that share one timestamp, as after a rebase. Ten are enough to add a digit to
	// the commit count.
	for range 10 {
		s.commit("2026-12-26T10:00:00Z")
		versions = append(versions, s.version())
	}
	s.commit("2026-01-01T00:00:00Z") // simulate a commit made with a wrong clock
	versions = append(versions, s.version())
	s.commit("2026-12-27T00:00:00Z")
	versions = append(versions, s.derive("git clone -q --depth 1 file://$PWD $to").version())
	s.commit("2026-12-28T00:00:00Z")
	versions = append(versions, s.derive("git archive HEAD | tar -x -C $to").version())
	s.commit("2026-12-29T00:00:00Z")
	versions = append(versions, s.version())
	next, _, _ := strings.Cut(s.version(), "-")
	versions = append(versions, next+"-rc.1", next)

	earlier := packagedVersions(t, versions[0])
	for _, version := range versions[1:] {
		later := packagedVersions(t, version)
		for tool, isOlder := range map[string]bool{
			"dpkg":   exec.Command("dpkg", "--compare-versions", earlier["dpkg"], "lt", later["dpkg"]).Run() == nil,
			"rpm":    mustRun(t, "rpm", "--eval", `%{lua: print(rpm.vercmp("`+earlier["rpm"]+`", "`+later["rpm"]+`"))}`) == "-1\n",
			"pacman": mustRun(t, "vercmp", earlier["pacman"], later["pacman"]) == "-1\n",
			// OpenBao and omen both use this library.
			"semver": semver.Must(semver.NewSemver(earlier["semver"])).LessThan(semver.Must(semver.NewSemver(later["semver"]))),
		} {
			if !isOlder {
				t.Errorf("%s does not sort %s below %s", tool, earlier[tool], later[tool])
			}
		}
		earlier = later
	}
}

// packagedVersions builds packages, and returns the version that each tool reads from its package.
func packagedVersions(t *testing.T, version string) map[string]string {
	t.Helper()
	out := buildFakePackages(t, version, packageSpec{program: "omen", summary: "a test", binaryPath: "/usr/bin/omen"}, fakeProgram)
	pacman := append(pacmanArgs(t, t.TempDir(), "SigLevel = Never"), "--query", "--file", onlyFile(t, out, "*.zst"))
	listed := strings.Fields(mustRun(t, "pacman", pacman...))
	return map[string]string{
		"semver": version,
		"dpkg":   strings.TrimSpace(mustRun(t, "dpkg-deb", "--field", onlyFile(t, out, "*.deb"), "Version")),
		"rpm":    mustRun(t, "rpm", "-qp", "--nosignature", "--qf", "%{VERSION}-%{RELEASE}", onlyFile(t, out, "*.rpm")),
		"pacman": listed[len(listed)-1],
	}
}

func TestDifferentSourcesHaveDifferentVersions(t *testing.T) {
	s := newRepository(t)
	s.shell("echo committed >tracked")
	s.commit("2026-12-26T10:00:00Z")
	archive := s.derive("git archive HEAD | tar -x -C $to")
	seen := map[string]string{}
	for _, tree := range []sourceTree{s, archive} {
		for _, change := range []string{"true", "echo a >tracked", "echo b >tracked", "echo a >new", "echo b >new", "mv new renamed", "rm tracked"} {
			tree.shell(change)
			version := tree.version()
			if previous, taken := seen[version]; taken {
				t.Errorf("%q and %q both give %s", previous, change, version)
			}
			seen[version] = change

			tree.shell("mkdir -p bin dist/out; date +%N | tee bin/omen >dist/out/omen.deb; touch Makefile")
			if again := tree.version(); again != version {
				t.Errorf("a build changes the version from %s to %s", version, again)
			}
		}
	}
}

func TestVersionInCheckoutOfOtherUser(t *testing.T) {
	s := newRepository(t)
	s.commit("2026-12-26T10:00:00Z")
	want := s.version()
	s.shell("chown -R nobody . && touch Makefile")
	if got := s.version(); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	_, err := program.SourceDate(t.Context(), s.dir, "")
	check(t, err)
	if owned := s.shell("find . -user root"); owned != "" {
		t.Errorf("root now owns %s", owned)
	}
}

func TestArchiveIsPackagedWithCommitTime(t *testing.T) {
	s := newRepository(t)
	s.commit("2026-12-26T10:00:00Z")
	archive := s.derive("git archive HEAD | tar -x -C $to")
	const printEpoch = `make -s packages GO='printenv SOURCE_DATE_EPOCH; true'`
	if got, want := archive.shell(printEpoch), s.shell("git log -1 --format=%ct"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := archive.shell("SOURCE_DATE_EPOCH=7 " + printEpoch); got != "7" {
		t.Errorf("got %q, want the time from the environment", got)
	}
}

func TestVersionCanBeOverridden(t *testing.T) {
	// The repository has no commit, so no version can be derived.
	s := newRepository(t)
	if got := s.version("VERSION=v1.2.3"); got != "v1.2.3" {
		t.Errorf("got %s, want v1.2.3", got)
	}
	if output := s.shell("! make -n build 2>&1"); !strings.Contains(output, "set VERSION") {
		t.Errorf("without a version, make prints:\n%s", output)
	}
}

func onlyFile(t *testing.T, dir, pattern string) string {
	t.Helper()
	matches, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(matches) != 1 {
		t.Fatalf("%s in %s: %v, %v", pattern, dir, matches, err)
	}
	return matches[0]
}
