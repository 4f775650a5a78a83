// SPDX-License-Identifier: Apache-2.0

package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"debug/elf"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/tools/internal/checkout"
	"funlab.casa/omen/tools/output"
)

// repoRoot is the root of the repository, relative to this package.
const repoRoot = "../.."

// The versions that the tests build. They do not appear anywhere else in the source tree.
const (
	testVersion = "v9.8.7-rc.1"
	nextVersion = "v9.8.7"
)

var testDate = time.Date(2026, 11, 23, 4, 5, 6, 0, time.UTC)

// A releaseTool is the path of the release command. The tests build it separately, because
// packaging takes minutes with the race detector.
type releaseTool string

func buildTool(t *testing.T) releaseTool {
	t.Helper()
	program := filepath.Join(t.TempDir(), "release")
	if out, err := exec.Command("go", "build", "-o", program, ".").CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	return releaseTool(program)
}

// run builds the release of the tree at source into out.
func (tool releaseTool) run(t *testing.T, source, out string) release {
	t.Helper()
	command := exec.Command(string(tool), "-version", testVersion, "-source", source, "-out", out)
	command.Env = append(os.Environ(), fmt.Sprintf("SOURCE_DATE_EPOCH=%d", testDate.Unix()))
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	return release{output.Options{Version: testVersion, Date: testDate, SourceDir: source, OutDir: out}}
}

// TestRelease builds the real release files, inspects them, and installs them in OpenBao. It also
// builds them a second time to check that they are reproducible.
func TestRelease(t *testing.T) {
	tool, out := buildTool(t), t.TempDir()
	stale := filepath.Join(out, "checksums-v0.0.1.txt")
	check(t, os.WriteFile(stale, nil, 0o600))
	r := tool.run(t, repoRoot, out)
	if _, err := os.Stat(stale); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("an earlier release's checksums: %v", err)
	}
	t.Run("files", r.testOutputFiles)
	t.Run("binaries", r.testBinaries)
	t.Run("archives", r.testArchives)
	t.Run("SBOM", r.testBOM)
	t.Run("image", r.testImage)
	t.Run("reproducible", func(t *testing.T) { r.testReproducible(t, tool) })
	t.Run("OpenBao installs from archive", r.testArchiveInOpenBao)
	t.Run("OpenBao with manual registration", r.testManualRegistration)
	t.Run("OpenBao upgrades plugin", r.testUpgrade)
	t.Run("OpenBao downloads image", r.testImageInOpenBao)
	t.Run("OpenBao uses pre-downloaded image", r.testPreDownloadedImage)
	t.Run("OpenBao rejects checksum mismatch", r.testChecksumMismatch)
}

// testOutputFiles checks the list of output files, and uses sha256sum to verify that the checksum
// file covers exactly those files.
func (r release) testOutputFiles(t *testing.T) {
	var want []string
	for _, suffix := range []string{"amd64", "amd64.cdx.json", "amd64.tar.gz", "arm64", "arm64.cdx.json", "arm64.tar.gz"} {
		want = append(want, pluginName+"_linux_"+suffix)
	}
	want = append(want, pluginName+"_oci.tar")
	if got := slices.Sorted(maps.Keys(r.checksums(t))); !slices.Equal(got, want) {
		t.Errorf("checksums of %v", got)
	}
	cmd := exec.Command("sha256sum", "--check", "--strict", "checksums-"+testVersion+".txt")
	cmd.Dir = r.OutDir
	if out, err := cmd.CombinedOutput(); err != nil || strings.Count(string(out), ": OK\n") != len(want) {
		t.Errorf("sha256sum: %v\n%s", err, out)
	}
	entries, err := os.ReadDir(r.OutDir)
	check(t, err)
	if len(entries) != len(want)+1 {
		t.Errorf("files %v", entries)
	}
}

// testBinaries checks that each binary is statically linked, has the right architecture and
// version, and contains no local paths or VCS information.
func (r release) testBinaries(t *testing.T) {
	sourceDir, err := filepath.Abs(repoRoot)
	check(t, err)
	for arch, machine := range map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64} {
		content := r.read(t, pluginName+"_linux_"+arch)
		file, err := elf.NewFile(bytes.NewReader(content))
		check(t, err)
		if file.Class != elf.ELFCLASS64 || file.Machine != machine || file.Type != elf.ET_EXEC {
			t.Errorf("%s: %v", arch, file.FileHeader)
		}
		for _, segment := range file.Progs {
			if segment.Type == elf.PT_INTERP || segment.Type == elf.PT_DYNAMIC {
				t.Errorf("%s is dynamically linked", arch)
			}
		}
		if bytes.Contains(content, []byte(sourceDir)) || bytes.Contains(content, []byte("vcs.revision")) {
			t.Errorf("%s contains a local path or VCS information", arch)
		}
		if !bytes.Contains(content, []byte(testVersion)) {
			t.Errorf("%s does not contain its version", arch)
		}
	}
}

func (r release) testArchives(t *testing.T) {
	for _, arch := range []string{"amd64", "arm64"} {
		name := pluginName + "_linux_" + arch
		files := map[string][]byte{}
		var order []string
		for header, content := range tarEntries(t, r.read(t, name+".tar.gz")) {
			order = append(order, header.Name)
			files[header.Name] = content
			mode := int64(0o644)
			if header.Name == pluginName {
				mode = 0o755
			}
			if header.Mode != mode || header.Uid != 0 || header.Gid != 0 || !header.ModTime.Equal(testDate) {
				t.Errorf("%s: %s: %+v", arch, header.Name, header)
			}
		}
		if !slices.IsSorted(order) {
			t.Errorf("%s: order %v", arch, order)
		}
		if sha256Hex(files[pluginName]) != r.checksums(t)[name] {
			t.Errorf("%s: the archived binary differs from the released binary", arch)
		}
		for file, text := range map[string]string{
			"LICENSE": "Apache License", "THIRD_PARTY_LICENSES": "Mozilla Public License",
			"docs/plugin/plugin-installation.md": "bao plugin register", "docs/upgrade.md": "omen init", "docs/plugin/auth-method.md": "auth/tpm",
		} {
			if !bytes.Contains(files[file], []byte(text)) {
				t.Errorf("%s: %s does not contain %q", arch, file, text)
			}
		}
	}
}

// testReproducible checks that the release is identical when it is built from a copy of the
// repository with different file modes, in another time zone and with different Go settings.
func (r release) testReproducible(t *testing.T, tool releaseTool) {
	t.Setenv("TZ", "Pacific/Kiritimati")
	t.Setenv("GOFLAGS", "-buildvcs=true -mod=mod")
	t.Setenv("CGO_ENABLED", "1")
	t.Setenv("GOAMD64", "v3")
	again := tool.run(t, checkout.Copy(t, repoRoot), t.TempDir())
	if first, second := r.checksums(t), again.checksums(t); !maps.Equal(first, second) {
		t.Errorf("two releases of the same source differ:\n%v\n%v", first, second)
	}
}

func TestInvalidVersionOrDateIsRejected(t *testing.T) {
	out := t.TempDir()
	for _, v := range []string{"", "0.1.0", "v1", "v1.2", "v01.2.3", "v1.2.3+meta", "v1.2.3 -X main.x=y", "v1.2.3\n", "v1.2.3-" + strings.Repeat("a", 64)} {
		if err := output.Run(t.Context(), "release", []string{"-version", v, "-out", out}, buildRelease); err == nil || !strings.Contains(err.Error(), "version") {
			t.Errorf("version %q: %v", v, err)
		}
	}
	for _, epoch := range []string{"-1", "today", "1.5"} {
		t.Setenv("SOURCE_DATE_EPOCH", epoch)
		if err := output.Run(t.Context(), "release", []string{"-version", "v1.2.3", "-out", out}, buildRelease); err == nil || !strings.Contains(err.Error(), "SOURCE_DATE_EPOCH") {
			t.Errorf("date %q: %v", epoch, err)
		}
	}
	if files, err := os.ReadDir(out); err != nil || len(files) != 0 {
		t.Errorf("files %v, %v", files, err)
	}
}

func (r release) read(t *testing.T, name string) []byte {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(r.OutDir, name))
	check(t, err)
	return content
}

// checksums parses the checksum file into a map from file name to SHA-256.
func (r release) checksums(t *testing.T) map[string]string {
	t.Helper()
	sums := map[string]string{}
	for line := range strings.Lines(string(r.read(t, "checksums-"+r.Version+".txt"))) {
		sum, name, found := strings.Cut(strings.TrimSpace(line), "  ")
		if !found {
			t.Fatalf("line %q", line)
		}
		sums[name] = sum
	}
	return sums
}

// tarEntries iterates over a tar archive, which may be gzipped. It fails the test on an entry that
// is not a regular file with a local path.
func tarEntries(t *testing.T, content []byte) iter.Seq2[*tar.Header, []byte] {
	t.Helper()
	var source io.Reader = bytes.NewReader(content)
	if zipped, err := gzip.NewReader(bytes.NewReader(content)); err == nil {
		source = zipped
	}
	return func(yield func(*tar.Header, []byte) bool) {
		for reader := tar.NewReader(source); ; {
			header, err := reader.Next()
			if errors.Is(err, io.EOF) {
				return
			}
			check(t, err)
			if !filepath.IsLocal(header.Name) || header.Typeflag != tar.TypeReg {
				t.Fatalf("entry %+v", header)
			}
			text, err := io.ReadAll(reader)
			check(t, err)
			if !yield(header, text) {
				return
			}
		}
	}
}

func sha256Hex(content []byte) string {
	sum := sha256.Sum256(content)
	return hex.EncodeToString(sum[:])
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
