// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

const script = "#!/bin/sh\n"

// buildDeb returns a package with a control file, and with script at each of the paths.
func buildDeb(t *testing.T, control string, paths ...string) string {
	t.Helper()
	testenv.Require(t, testenv.Program("dpkg-deb"))
	tree := t.TempDir()
	files := map[string]string{"DEBIAN/control": control}
	for _, path := range paths {
		files[path] = script
	}
	for path, content := range files {
		must.OK(t, os.MkdirAll(filepath.Join(tree, filepath.Dir(path)), 0o755))
		must.OK(t, os.WriteFile(filepath.Join(tree, path), []byte(content), 0o755))
	}
	file := filepath.Join(t.TempDir(), "package.deb")
	if output, err := exec.CommandContext(t.Context(), "dpkg-deb", "--nocheck", "--build", tree, file).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	return file
}

func sortedPaths(list List) (paths []string) {
	for e := range list {
		paths = append(paths, e.Path)
	}
	slices.Sort(paths)
	return paths
}

func TestMergedUsrListsEachFileOnce(t *testing.T) {
	file := buildDeb(t, "Package: tool\nVersion: 1\nArchitecture: all\n", "lib/modules/x.ko", "usr/bin/a b", "library/x")
	for layout, want := range map[Layout][]string{
		MergedUsr: {"/library/x", "/usr/bin/a_b", "/usr/lib/modules/x.ko"},
		AnyUsr:    {"/lib/modules/x.ko", "/library/x", "/usr/bin/a_b", "/usr/lib/modules/x.ko"},
	} {
		programs := must.Get(ReadDeb(t.Context(), file, layout))(t).Programs
		if got := sortedPaths(programs); !slices.Equal(got, want) {
			t.Errorf("layout %d: got %q", layout, got)
		}
		if !programs[Entry{Path: LoggedPath("/bin/a b"), Digest: fmt.Sprintf("%x", sha256.Sum256([]byte(script)))}] {
			t.Errorf("layout %d: got:\n%s", layout, programs.Encode())
		}
	}
}

func TestDebIsIdentifiedAsDpkgListsIt(t *testing.T) {
	for _, version := range []string{"1.0-1", "0:1.0-1", "2:1.0~rc1+b1", "0:1:2"} {
		file := buildDeb(t, "package: tool\nVERSION:\t"+version+" \nArchitecture: amd64\nDescription: x\n Package: other\n")
		want := must.Get(exec.CommandContext(t.Context(), "dpkg-deb", "--show", "--showformat=deb:${Package}:${Architecture}:${Version}", file).Output())(t)
		deb := must.Get(ReadDeb(t.Context(), file, MergedUsr))(t)
		if got := Marker(deb.Name, deb.Architecture, deb.Version); got != string(want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestVariantNamesPackageButNotItsScripts(t *testing.T) {
	file := buildDeb(t, "Package: tool\nVersion: 1\nArchitecture: amd64\nArchitecture-Variant: amd64v3\nMulti-Arch: same\n", "DEBIAN/postinst")
	deb := must.Get(ReadDeb(t.Context(), file, MergedUsr))(t)
	if paths := sortedPaths(deb.Programs); deb.Architecture != "amd64v3" || !slices.Contains(paths, "/var/lib/dpkg/info/tool:amd64.postinst") {
		t.Errorf("got %s with %q", deb.Architecture, paths)
	}
}

func TestOnlyConfigurationStateAndPostrmSurviveRemoval(t *testing.T) {
	file := buildDeb(t, "Package: tool\nVersion: 1\nArchitecture: amd64\nMulti-Arch: same\n",
		"DEBIAN/config", "DEBIAN/postinst", "DEBIAN/postrm", "etc/cron.weekly/tool", "usr/bin/tool.postrm", "usr/etc/tool", "var/cache/tool")
	programs := must.Get(ReadDeb(t.Context(), file, MergedUsr))(t).Programs
	if len(programs) != 10 {
		t.Errorf("got:\n%s", programs.Encode())
	}
	surviving, _ := SurvivingLines(programs.Encode())
	programs = must.Get(DecodeList(surviving))(t)
	if got := sortedPaths(programs); !slices.Equal(got, []string{"/etc/cron.weekly/tool", "/var/cache/tool", "/var/lib/dpkg/info/tool:amd64.postrm"}) {
		t.Errorf("got %q", got)
	}
}

func TestUnreadableDebHasNoPrograms(t *testing.T) {
	truncated := buildDeb(t, "Package: tool\nVersion: 1\nArchitecture: all\n", "usr/bin/tool")
	must.OK(t, os.Truncate(truncated, must.Get(os.Stat(truncated))(t).Size()-40))
	for file, want := range map[string]string{
		truncated: "dpkg-deb",
		buildDeb(t, "Package: tool\nVersion: 1\n", "usr/bin/tool"):                    "no architecture",
		buildDeb(t, "Package: tool\nVersion: 1\nArchitecture: all\n", "usr/bin/a\tb"): "cannot hold",
	} {
		if deb, err := ReadDeb(t.Context(), file, MergedUsr); err == nil || !strings.Contains(err.Error(), want) || len(deb.Programs) > 0 {
			t.Errorf("got %v, %v, want %q", deb, err, want)
		}
	}
}

// FuzzDebArchives checks that no package can add a line of its own to the encoded list.
func FuzzDebArchives(f *testing.F) {
	var archive bytes.Buffer
	writer := tar.NewWriter(&archive)
	for _, file := range [][2]string{{"./config", script}, {"./control", "Package: a\nArchitecture: all\nMulti-Arch: same\n x\n"}, {"./bin/sh", script}, {"./postinst", "cp /bin/s* '/a\nb'"}} {
		must.OK(f, writer.WriteHeader(&tar.Header{Name: file[0], Mode: 0o755, Size: int64(len(file[1]))}))
		must.Get(writer.Write([]byte(file[1])))(f)
	}
	must.OK(f, writer.WriteHeader(&tar.Header{Name: "./bin/dash", Typeflag: tar.TypeLink, Linkname: "./bin/sh"}))
	f.Add(archive.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		deb := Deb{Programs: List{}}
		_ = deb.readControlArchive(bytes.NewReader(data))
		_ = deb.addMaintainerScripts(bytes.NewReader(data))
		_ = deb.Programs.AddTar(bytes.NewReader(data), func(name string, _ *tar.Header) ([]string, error) { return AnyUsr.Paths(name), nil })
		deb.Programs.addCopies(deb.copyCommands, AnyUsr)
		if got, err := DecodeList(deb.Programs.Encode()); err != nil || !maps.Equal(got, deb.Programs) {
			t.Errorf("%v is decoded as %v: %v", deb.Programs, got, err)
		}
	})
}
