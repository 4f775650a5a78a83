// SPDX-License-Identifier: Apache-2.0

package dpkg

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/aptrepo"
	"funlab.casa/omen/internal/testutil/dpkgtest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestListNamesPackagesByStateAndDiversions(t *testing.T) {
	root := dpkgtest.NewRoot(t, t.TempDir())
	system := System{Root: root.Dir}
	before := system.Stamp()
	root.Run("dpkg", "-i", dpkgtest.Build(t, "kept", "1:2.0~rc1-1"), dpkgtest.Build(t, "removed", "1", "/etc/cron.daily/x"),
		dpkgtest.Build(t, "purged", "1"), dpkgtest.Build(t, "unnameable", strings.Repeat("1", 200)))
	root.Run("dpkg", "--unpack", dpkgtest.Build(t, "unpacked", "3"))
	root.Run("dpkg", "--remove", "removed", "purged")
	root.Run("dpkg-divert", "--no-rename", "--package", "kept", "--divert", "/usr/bin/a to b", "/usr/bin/a")
	root.Run("dpkg-divert", "--no-rename", "--local", "/usr/bin/c")

	want := packagelist.List{
		Installed:   []packagelist.Package{{Name: "kept", Architecture: "all", Version: "1:2.0~rc1-1"}, {Name: "unpacked", Architecture: "all", Version: "3"}},
		ConfigFiles: []packagelist.Package{{Name: "removed", Architecture: "all", Version: "1"}},
		Diversions:  []packagelist.Diversion{{From: "/usr/bin/a", To: "/usr/bin/a to b", By: "kept"}, {From: "/usr/bin/c", To: "/usr/bin/c.distrib"}},
	}
	if got := must.Get(system.List(t.Context()))(t); got.String() != want.String() {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	if system.Stamp() == before {
		t.Error("the stamp has not changed")
	}
	root.Write("/var/lib/dpkg/status", "damaged", 0o644)
	if _, err := system.List(t.Context()); err == nil {
		t.Error("a damaged database counts as empty")
	}
}

func TestVariantTakesPlaceOfArchitecture(t *testing.T) {
	root := dpkgtest.NewRoot(t, t.TempDir())
	system := System{Root: root.Dir}
	file := aptrepo.Package{Name: "tool", Architecture: "amd64", Variant: "amd64v3", Files: map[string]string{"/usr/bin/tool": "v3"}}.Build(t, t.TempDir())
	root.Run("dpkg", "--force-architecture", "-i", file)
	want := packagelist.Package{Name: "tool", Architecture: "amd64v3", Version: "1"}
	if got := must.Get(system.List(t.Context()))(t).Installed; !slices.Equal(got, []packagelist.Package{want}) {
		t.Errorf("the list has %v", got)
	}
	if got := must.Get(Describe(t.Context(), file))(t); got.Package != want {
		t.Errorf("the file is %v", got)
	}
	if got := must.Get(system.Strays(t.Context()))(t); len(got) > 0 {
		t.Errorf("the strays are %q", got)
	}
}

func TestStraysAreUnownedOrChangedPrograms(t *testing.T) {
	root := dpkgtest.NewRoot(t, t.TempDir())
	must.OK(t, os.MkdirAll(root.Dir+"/usr/sbin", 0o755), os.Symlink("usr/sbin", root.Dir+"/sbin"))
	root.Run("dpkg-divert", "--no-rename", "--package", "wrapper", "--divert", "/usr/bin/tool.real", "/usr/bin/tool")
	root.Run("dpkg-divert", "--no-rename", "--local", "/usr/bin/replaced")
	root.Run("dpkg", "-i", dpkgtest.Build(t, "tool", "1", "/etc/cron.daily/obsolete"))
	root.Run("dpkg", "-i", dpkgtest.Build(t, "wrapper", "1", "/usr/bin/tool"), dpkgtest.Build(t, "unnameable", strings.Repeat("1", 200)),
		dpkgtest.Build(t, "tool", "2", "/sbin/aliased", "/usr/bin/changed", "/usr/bin/replaced", "/usr/bin/with space", "/etc/cron.daily/edited", "/etc/cron.daily/intact"))
	want := []string{"/etc/cron.daily/obsolete", "/usr/bin/unnameable"}
	for name, isStray := range map[string]bool{
		"/usr/bin/changed": true, "/usr/bin/replaced": true, "/etc/cron.daily/edited": true, "/etc/cron.weekly/new\nline": true, "/opt/keylime-agent-2/x": true,
		"/opt/keylime-agent/usr/bin/keylime_agent": false, "/opt/keylime-agent.old/x": false, "/home/user/x": false,
	} {
		root.Write(name, "#!/bin/sh\nexit\n", 0o755)
		if isStray {
			want = append(want, name)
		}
	}
	root.Write("/usr/local/lib/library.so", "\x7fELF", 0o644)
	root.Write("/usr/local/lib/module.py", "#!/usr/bin/python3\n", 0o644)
	root.Write("/etc/data", "text", 0o644)
	must.OK(t, os.Symlink("/usr/bin/changed", root.Dir+"/etc/symlink"), unix.Mkfifo(root.Dir+"/etc/fifo", 0o755))
	want = append(want, "/usr/local/lib/library.so")
	slices.Sort(want)
	if got := must.Get(System{Root: root.Dir}.Strays(t.Context()))(t); !slices.Equal(slices.Sorted(slices.Values(got)), want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

func TestUnpackagedExecutableOfJobIsStrayWhereverItIs(t *testing.T) {
	root := dpkgtest.NewRoot(t, t.TempDir())
	root.Run("dpkg", "-i", dpkgtest.Build(t, "tool", "1", "/srv/packaged"))
	for _, name := range []string{"/root/backup.sh", "/root/unused.sh", "/opt/job", "/home/ann/job"} {
		root.Write(name, "#!/bin/sh\n", 0o755)
	}
	root.Write("/etc/cron.d/site", "@weekly root /root/backup.sh; /srv/packaged; /opt/job; tool\n", 0o644)
	root.Write("/var/spool/cron/crontabs/ann", "@weekly /home/ann/job\n", 0o600)
	if got := must.Get(System{Root: root.Dir}.Strays(t.Context()))(t); !slices.Equal(got, []string{"/opt/job", "/root/backup.sh"}) {
		t.Errorf("got %q", got)
	}
}

func TestUnchangedCopyOfPackagesProgramIsNamedAndIsNoStray(t *testing.T) {
	root := dpkgtest.NewRoot(t, t.TempDir())
	system := System{Root: root.Dir}
	root.Run("dpkg", "-i", dpkgtest.Build(t, "tool", "1"))
	program := string(must.Get(os.ReadFile(root.Dir + "/usr/bin/tool"))(t))
	for _, name := range []string{"/etc/cron.daily/copy", "/etc/café", "/var/lib/tool/by-ucf", "/usr/local/bin/by-hand"} {
		root.Write(name, program, 0o755)
	}
	root.Write("/etc/not-executable", program, 0o644)
	root.Write("/etc/edited", program+"exit\n", 0o755)
	root.Write(ucfRegistry, "tool \t /etc/cron.daily/copy\ntool \t /var/lib/tool/by-ucf\ngone /var/gone\n", 0o644)

	want := []packagelist.Diversion{{From: "/usr/bin/tool", To: "/etc/cron.daily/copy"}, {From: "/usr/bin/tool", To: "/var/lib/tool/by-ucf"}}
	if got := must.Get(system.List(t.Context()))(t).Diversions; !slices.Equal(got, want) {
		t.Errorf("the list has %q", got)
	}
	if got := must.Get(system.Strays(t.Context()))(t); !slices.Equal(got, []string{"/etc/café", "/etc/edited", "/usr/local/bin/by-hand"}) {
		t.Errorf("the strays are %q", got)
	}
}

func TestDownloadedNamesUpgradesAndRecentDownloads(t *testing.T) {
	root := dpkgtest.NewRoot(t, t.TempDir())
	system := System{Root: root.Dir}
	root.Publish("1:9", "older", "same", "newer", "fresh")
	root.Run("apt-get", "install", "--download-only", "older", "same", "newer", "fresh")
	root.Write("/var/cache/apt/archives/junk.deb", "", 0o644)
	installed := []packagelist.Package{{Name: "older", Version: "1:10"}, {Name: "same", Version: "1:9"}, {Name: "newer", Version: "10"}}
	for age, want := range map[time.Duration]string{0: "fresh newer", maxDownloadAge: "newer"} {
		var names []string
		for _, f := range system.Downloaded(t.Context(), installed, time.Now().Add(age)) {
			names = append(names, f.Name)
			if described := must.Get(Describe(t.Context(), root.Dir+"/var/cache/apt/archives/"+f.Name+"_1%3a9_all.deb"))(t); described != f {
				t.Errorf("the cache has %v, but the file is %v", f, described)
			}
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("after %s: got %s, want %s", age, got, want)
		}
	}
}

func TestDescribeLeavesPipeUnread(t *testing.T) {
	pipe := filepath.Join(t.TempDir(), "x.deb")
	must.OK(t, unix.Mkfifo(pipe, 0o600))
	if _, err := Describe(t.Context(), pipe); err == nil || !strings.Contains(err.Error(), "not a regular file") {
		t.Errorf("got %v", err)
	}
}

func TestParseCommandLine(t *testing.T) {
	for line, want := range map[string]string{
		"dpkg -i a b":                                "a b",
		"dpkg --unpack --status-fd 3 --log=x a":      "a",
		"dpkg --force all --force-all -D 1 -D2 -i a": "a",
		"dpkg -i -- -R --log":                        "-R --log",
		"dpkg -i a -R":                               "a -R",
		"dpkg -iGR dir":                              "recursive dir",
		"dpkg -RD 1 --install dir":                   "recursive dir",
		"dpkg --recursive --unpack dir":              "recursive dir",
		"dpkg -i --log":                              "",
	} {
		paths, isRecursive := parseCommandLine(strings.ReplaceAll(line, " ", "\x00") + "\x00")
		if isRecursive {
			paths = slices.Insert(paths, 0, "recursive")
		}
		if got := strings.Join(paths, " "); got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
}

// Whatever dpkg's database and apt's cache contain, OpenBao must accept the list.
func FuzzParsersReturnValidList(f *testing.F) {
	for _, seed := range []string{
		"installed tar amd64 1.35 amd64v3\nconfig-files old all 1 \nnot-installed gone   \n", "/a\n/b c\n:\n/d\n/e\nowner\n", "tar_1%3a1.35_amd64.deb",
		"tar amd64 1 \n /.\n /bin/tar\n", " /etc/a b 0123 obsolete\n", "??5?????? c /etc/a\nmissing     /b\n", "0123  usr/bin/a\n",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		text = text[:min(len(text), 4096)]
		list := parseStatus(text)
		list.Diversions = append(parseDiversions(text), matchCopies(text, map[string][]string{"0123": {"/etc/copy"}})...)
		if p, ok := parseCacheName(text); ok {
			list.Installed = append(list.Installed, p)
		}
		if _, err := packagelist.Parse(list.String()); err != nil {
			t.Error(err)
		}
		if owned := parseOwnedFiles(text, list.Diversions); len(owned) > strings.Count(text, "\n") {
			t.Errorf("more files than lines: %v", owned)
		}
		for _, name := range slices.Concat(parseObsolete(text), parseDifferences(text)) {
			if !strings.Contains(text, name) {
				t.Errorf("%q is not in the output", name)
			}
		}
	})
}

func FuzzCommandLineEndsWithPaths(f *testing.F) {
	for _, seed := range []string{"", "dpkg\x00-i\x00a\x00", "dpkg\x00-RD\x00", "dpkg\x00--\x00-\x00\x00"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, line string) {
		paths, _ := parseCommandLine(line)
		if !strings.HasSuffix(strings.TrimSuffix(line, "\x00"), strings.Join(paths, "\x00")) {
			t.Errorf("got %q", paths)
		}
	})
}
