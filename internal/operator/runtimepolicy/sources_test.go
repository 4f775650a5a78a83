// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// program is the content of every program in these tests.
const program = "\x7fELF program"

func writeFile(t *testing.T, path, content string, mode fs.FileMode) {
	t.Helper()
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(content), mode))
}

// newTree returns a directory with programs, links and a data file.
func newTree(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	writeFile(t, dir+"/usr/bin/it's a tool", program, 0o755)
	writeFile(t, dir+"/usr/sbin/daemon", program, 0o755)
	writeFile(t, dir+"/lib/libx.so.1", program, 0o644)
	writeFile(t, dir+"/usr/share/data", "data", 0o644)
	must.OK(t, os.Link(dir+"/usr/sbin/daemon", dir+"/usr/bin/hardlink"))
	must.OK(t, os.Symlink("/usr/bin/env", dir+"/usr/bin/symlink"))
	return dir
}

func readPrograms(t testing.TB, at string, sources ...string) (allowlist.List, error) {
	rules, err := Inputs{Sources: sources, At: at}.Read(t.Context())
	return rules.files, err
}

// wantPrograms checks that source has exactly the programs of newTree and the additional paths.
func wantPrograms(t *testing.T, source string, additional ...string) {
	t.Helper()
	want := allowlist.List{}
	for _, path := range append(additional, "/usr/bin/it's_a_tool", "/usr/sbin/daemon", "/usr/bin/hardlink", "/lib/libx.so.1") {
		want[allowlist.Entry{Path: path, Digest: fmt.Sprintf("%x", sha256.Sum256([]byte(program)))}] = true
	}
	if got := must.Get(readPrograms(t, "", source))(t).WithoutMarkers(); !maps.Equal(got, want) {
		t.Errorf("got:\n%swant:\n%s", got.Encode(), want.Encode())
	}
}

func wantError(t *testing.T, source, want string) {
	t.Helper()
	_, err := readPrograms(t, "", source)
	if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), source) {
		t.Errorf("%s: got %v, want %q", source, err, want)
	}
}

func run(t *testing.T, name string, args ...string) {
	t.Helper()
	testenv.Require(t, testenv.Program(name))
	if output, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", name, err, output)
	}
}

func buildDeb(t *testing.T, multiArch string) string {
	t.Helper()
	tree := newTree(t)
	writeFile(t, tree+"/DEBIAN/control", "Package: tool\nVersion: 1\nArchitecture: amd64\nMulti-Arch: "+multiArch+"\n", 0o644)
	writeFile(t, tree+"/DEBIAN/postinst", program, 0o755)
	file := t.TempDir() + "/a download (1)"
	run(t, "dpkg-deb", "--nocheck", "--build", tree, file)
	return file
}

func buildRPM(t *testing.T, digestAlgorithm string) string {
	t.Helper()
	dir := t.TempDir()
	writeFile(t, dir+"/spec", "Name: tool\nVersion: 1\nRelease: 1\nSummary: x\nLicense: x\nAutoReqProv: no\n%description\n"+
		"%install\ncp -a "+newTree(t)+"/* %{buildroot}\n%files\n/usr\n/lib\n%ghost %attr(755,root,root) /ghost\n", 0o644)
	run(t, "rpmbuild", "-bb", "--define", "_topdir "+dir, "--define", "_rpmfilename tool.rpm", "--define", "__os_install_post %{nil}",
		"--define", "_binary_filedigest_algorithm "+digestAlgorithm, dir+"/spec")
	return dir + "/RPMS/tool.rpm"
}

func TestImageListsProgramsAndMaintainerScripts(t *testing.T) {
	image := newTree(t)
	writeFile(t, image+"/var/lib/dpkg/info/tool.prerm", program, 0o755)
	writeFile(t, image+"/tmp/leftover", program, 0o755)
	wantPrograms(t, image, "/var/lib/dpkg/info/tool.prerm")
}

func TestDebListsPathsThatIMALogs(t *testing.T) {
	for multiArch, name := range map[string]string{"same": "tool:amd64", "foreign": "tool"} {
		wantPrograms(t, buildDeb(t, multiArch), "/usr/lib/libx.so.1", "/var/lib/dpkg/tmp.ci/postinst", "/var/lib/dpkg/info/"+name+".postinst")
	}
}

func TestMarkerOfDebReachesTenantsHost(t *testing.T) {
	deb := buildDeb(t, "no")
	marker := allowlist.Entry{Path: "deb:tool:amd64:1", Digest: fmt.Sprintf("%x", sha256.Sum256(must.Get(os.ReadFile(deb))(t)))}
	for _, withMarkers := range []bool{true, false} {
		received := allowlist.List{}
		must.OK(t, addChecksums(received, bytes.NewReader(must.Get(Checksums(t.Context(), deb, withMarkers))(t))))
		if received[marker] != withMarkers {
			t.Errorf("with markers: %t, got:\n%s", withMarkers, received.Encode())
		}
	}
}

func TestRPMListsPathsThatIMALogs(t *testing.T) {
	wantPrograms(t, buildRPM(t, rpmSHA256), "/usr/lib/libx.so.1", "/usr/bin/daemon")
	wantError(t, buildRPM(t, "1"), "not SHA-256")
}

// rpm expands macros and wildcards in its file arguments, and dpkg-deb takes "-" for standard input.
func TestPackageFileNameIsNotExpanded(t *testing.T) {
	rpm := must.Get(os.ReadFile(buildRPM(t, rpmSHA256)))(t)
	deb := must.Get(os.ReadFile(buildDeb(t, "no")))(t)
	t.Chdir(t.TempDir())
	for _, name := range []string{"tool%(id>marker).rpm", "%{_arch}", "[a] *", "-"} {
		writeFile(t, name, string(rpm), 0o644)
		wantPrograms(t, name, "/usr/lib/libx.so.1", "/usr/bin/daemon")
		writeFile(t, name, string(deb), 0o644)
		wantPrograms(t, name, "/usr/lib/libx.so.1", "/var/lib/dpkg/tmp.ci/postinst", "/var/lib/dpkg/info/tool.postinst")
		if _, err := os.Stat("marker"); err == nil {
			t.Fatalf("a part of the name %q ran as a command", name)
		}
	}
}

func TestTruncatedPackagesAreRejected(t *testing.T) {
	deb := buildDeb(t, "no")
	must.OK(t, os.Truncate(deb, must.Get(os.Stat(deb))(t).Size()-40))
	wantError(t, deb, "dpkg-deb")
	rpm := buildRPM(t, rpmSHA256)
	must.OK(t, os.Truncate(rpm, 500))
	wantError(t, rpm, "rpm: exit status")
}

func TestUnsuitableSourcesAreRejected(t *testing.T) {
	image := newTree(t)
	wantError(t, image+"/missing.deb", "no such file")
	wantError(t, image+"/usr/share/data", "line 1 is not in the format")
	wantError(t, image+"/usr/share", "it has no programs")
	if _, err := Create(t.Context(), "base", Inputs{Sources: []string{image + "/usr"}}); err == nil || !strings.Contains(err.Error(), "not a root file system") {
		t.Errorf("got %v", err)
	}
	writeFile(t, image+"/usr/bin/two\nlines", program, 0o755)
	wantError(t, image, "cannot hold the file name")
	writeFile(t, image+"/proc/self", "", 0o644)
	wantError(t, image, "a running system")
}

// FuzzRPMListing checks that no package can add a line of its own to the encoded list.
func FuzzRPMListing(f *testing.F) {
	f.Add("8\n-rwxr-xr-x " + strings.Repeat("a", 64) + " '/sbin/it'\\''s'\n")
	f.Fuzz(func(t *testing.T, input string) {
		list := allowlist.List{}
		_ = addRPMListing(list, input)
		if got, err := allowlist.DecodeList(list.Encode()); err != nil || !maps.Equal(got, list) {
			t.Errorf("%v is decoded as %v: %v", list, got, err)
		}
	})
}
