// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/aptrepo"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

func TestProgramIsAllowedWhereMaintainerScriptCopiesIt(t *testing.T) {
	for script, want := range map[string]string{
		"ucf --debconf-ok /usr/share/a/job /etc/job":                          "/etc/job /etc/job/job",
		`D=/usr/share/a; install -m 755 "$DPKG_ROOT$D/job" /bin -v`:           "/usr/bin /usr/bin/job",
		"[ -d /x ] || /bin/cp -a /usr/share/a/ /var/x/ 2>/dev/null":           "/var/x/a/job /var/x/job",
		"cp -t /etc/d /usr/share/a/j* /usr/share/other":                       "/etc/d /etc/d/job",
		"for m in $list; do ln /usr/share/a/$m /opt/$m; done; mv /opt/job /x": "/opt /opt/job /x /x/job",
		"ln -sf /usr/share/a/job /etc/job; ln --symbolic /usr/share/a/job /x": "",
		"cp /usr/share/a/job $1; cp /usr/share/a/job job; cp job /etc/":       "",
		"cp /usr/share/a/job /etc/$NAME; cp /usr/share/a/jo /etc/job":         "",
		"echo cp /usr/share/a/job /etc/job # cp /usr/share/a/job /etc/":       "",
	} {
		list := listOf("/usr/share/a/job")
		list.addCopies(findCopyCommands(script), MergedUsr)
		if !maps.Equal(list, listOf(append(strings.Fields(want), "/usr/share/a/job")...)) {
			t.Errorf("%s: got %q", script, sortedPaths(list))
		}
	}
}

func TestCopiesOfOnePackageAreLimited(t *testing.T) {
	list := List{}
	for i := range maxCopies {
		must.OK(t, list.Add(testDigest, fmt.Sprint("/usr/share/a/", i)))
	}
	list.addCopies(findCopyCommands("cp -r /usr/share/a /srv"), MergedUsr)
	if len(list) != 2*maxCopies {
		t.Errorf("got %d entries", len(list))
	}
}

func TestDebHasTheCopiesThatItsScriptsRun(t *testing.T) {
	testenv.Require(t, testenv.Program("dpkg-deb"))
	file := aptrepo.Package{Name: "tool", Files: map[string]string{
		"/usr/bin/tool": script, "/DEBIAN/prerm": script + "cp -a /usr/bin/tool /var/cache/tool/stash\n",
	}}.Build(t, t.TempDir())
	programs := must.Get(ReadDeb(t.Context(), file, MergedUsr))(t).Programs
	if !programs[Entry{Path: "/var/cache/tool/stash/tool", Digest: fmt.Sprintf("%x", sha256.Sum256([]byte(script)))}] {
		t.Errorf("got:\n%s", programs.Encode())
	}
}

func TestErlangAndLibffiMayMapOnlyZeros(t *testing.T) {
	want := listOf("/usr/lib/erlang/erts-15.2.7/bin/beam.smp", "/usr/lib/x86_64-linux-gnu/libffi.so.8.1.4")
	got := maps.Clone(want).WithEmptyMemory()
	for _, size := range []int{4 << 10, 16 << 10, 64 << 10, 8 << 20, 16 << 20, 32 << 20, 64 << 20} {
		digest := fmt.Sprintf("%x", sha256.Sum256(make([]byte, size)))
		must.OK(t, want.Add(digest, "memfd:vmem", "memfd:libffi"))
	}
	if !maps.Equal(got, want) {
		t.Errorf("got:\n%s", got.Encode())
	}
}

func TestOnlyPackagesRuntimeMayRunItsClone(t *testing.T) {
	diversions := Diversions{}
	diversions.Add(Diversion{From: "/usr/bin/tool", To: "/usr/bin/crun"})
	got := listOf("/usr/bin/runc", "/usr/bin/tool").OnHost("tool", diversions)
	if want := listOf("/usr/bin/runc", "/usr/bin/tool", "/usr/bin/crun", "runc", "memfd:runc_cloned:/proc/self/exe"); !maps.Equal(got, want) {
		t.Errorf("got:\n%s", got.Encode())
	}
}
