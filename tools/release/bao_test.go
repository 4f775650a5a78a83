// SPDX-License-Identifier: Apache-2.0

package main

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"funlab.casa/omen/tools/output"
)

// The document and the headings whose code blocks the tests run. The blocks run verbatim, except
// that placeholders are replaced.
const (
	installationDoc = repoRoot + "/docs/plugin/plugin-installation.md"

	releaseFilesHeading = "## Install from the release files"
	imageHeading        = "## Install from an OCI image"
	mountHeading        = "## Mount the auth method"
	upgradeHeading      = "## Upgrade the plugin"
)

// testArchiveInOpenBao installs the plugin from the archive and declares it with a plugin stanza.
func (r release) testArchiveInOpenBao(t *testing.T) {
	n := newNode(t)
	doc := r.loadDoc(t, n, "")
	downloads := r.copyToTempDir(t)
	if out := n.shell(downloads, doc.codeBlock(releaseFilesHeading, "sh", 0)+"echo; echo \"$SHA256\"\n"); !strings.HasSuffix(out, "\n"+r.nativeChecksum(t)+"\n") {
		t.Errorf("the documented command printed %q", out)
	}
	n.shell(downloads, doc.codeBlock(releaseFilesHeading, "sh", 1))
	n.start(doc.codeBlock(releaseFilesHeading, "hcl", 0))
	n.shell(n.dir, doc.codeBlock(mountHeading, "sh", 0))
	n.checkRunningPlugin(testVersion, r.nativeChecksum(t))
}

// testManualRegistration installs the plugin from the archive and registers it on the command line.
func (r release) testManualRegistration(t *testing.T) {
	n := newNode(t)
	doc := r.loadDoc(t, n, "")
	downloads := r.copyToTempDir(t)
	n.shell(downloads, doc.codeBlock(releaseFilesHeading, "sh", 1))
	directory, _, _ := strings.Cut(doc.codeBlock(releaseFilesHeading, "hcl", 0), "\n")
	n.start(directory + "\n")
	n.shell(downloads, doc.codeBlock(releaseFilesHeading, "sh", 0)+doc.codeBlock(releaseFilesHeading, "sh", 2))
	n.shell(n.dir, doc.codeBlock(mountHeading, "sh", 0))
	n.checkRunningPlugin(testVersion, r.nativeChecksum(t))
}

// testUpgrade switches a mount to a second plugin version while the server is running.
func (r release) testUpgrade(t *testing.T) {
	n := newNode(t)
	doc := r.loadDoc(t, n, "")
	n.shell(r.copyToTempDir(t), doc.codeBlock(releaseFilesHeading, "sh", 1))
	first := doc.codeBlock(releaseFilesHeading, "hcl", 0)
	n.start(first)
	n.shell(n.dir, doc.codeBlock(mountHeading, "sh", 0))
	n.checkRunningPlugin(testVersion, r.nativeChecksum(t))

	next := release{output.Options{Version: nextVersion, SourceDir: repoRoot, OutDir: t.TempDir()}}
	b, err := next.build(t.Context(), v1.Platform{OS: "linux", Architecture: runtime.GOARCH})
	check(t, err)
	check(t, os.WriteFile(filepath.Join(n.plugins, pluginName+"-"+nextVersion), b.Content, 0o700))
	_, second, _ := strings.Cut(first, "\n\n") // keep only the plugin stanza
	second = strings.NewReplacer(testVersion, nextVersion, r.nativeChecksum(t), sha256Hex(b.Content)).Replace(second)
	n.configure(first + second)
	check(t, n.process.Process.Signal(syscall.SIGHUP))
	n.waitUntil(func() bool {
		status, _ := n.call(http.MethodGet, "sys/plugins/catalog/auth/tpm?version="+nextVersion, nil)
		return status == http.StatusOK
	})
	n.shell(n.dir, doc.codeBlock(upgradeHeading, "sh", 0))
	n.checkRunningPlugin(nextVersion, sha256Hex(b.Content))
}

// testImageInOpenBao checks that the server can download the plugin's image by itself.
func (r release) testImageInOpenBao(t *testing.T) {
	n := newNode(t)
	image, _ := r.pushImage(t)
	doc := r.loadDoc(t, n, image)
	n.start(doc.codeBlock(imageHeading, "hcl", 0))
	n.shell(n.dir, doc.codeBlock(mountHeading, "sh", 0))
	n.checkRunningPlugin(testVersion, r.nativeChecksum(t))
	r.checkPluginSymlink(n)
}

// testPreDownloadedImage checks that the server starts without the registry if the image was
// downloaded beforehand.
func (r release) testPreDownloadedImage(t *testing.T) {
	n := newNode(t)
	image, stopRegistry := r.pushImage(t)
	doc := r.loadDoc(t, n, image)
	n.configure(doc.codeBlock(imageHeading, "hcl", 0))
	n.shell(n.dir, doc.codeBlock(imageHeading, "sh", 0))
	r.checkPluginSymlink(n)
	stopRegistry()
	n.start(doc.codeBlock(imageHeading, "hcl", 0))
	n.shell(n.dir, doc.codeBlock(mountHeading, "sh", 0))
	n.checkRunningPlugin(testVersion, r.nativeChecksum(t))
}

// testChecksumMismatch checks that the server fails to start, and caches nothing, if the image's
// binary does not match the configured checksum.
func (r release) testChecksumMismatch(t *testing.T) {
	n := newNode(t)
	image, _ := r.pushImage(t)
	config := r.loadDoc(t, n, image).codeBlock(imageHeading, "hcl", 0)
	n.configure(strings.ReplaceAll(config, r.nativeChecksum(t), strings.Repeat("ab", 32)))
	n.checkStartupFails("plugin hash mismatch")
	if files, err := filepath.Glob(filepath.Join(n.plugins, ".oci-cache", "*", "*", "*")); err != nil || len(files) != 0 {
		t.Errorf("files %v, %v", files, err)
	}
}

// checkPluginSymlink checks that the downloaded plugin is at the documented path, as a symlink into
// the OCI cache.
func (r release) checkPluginSymlink(n *node) {
	n.t.Helper()
	link := filepath.Join(n.plugins, "auth-tpm-"+testVersion)
	target, err := os.Readlink(link)
	check(n.t, err)
	content, err := os.ReadFile(link)
	check(n.t, err)
	if !strings.HasPrefix(target, ".oci-cache/") || sha256Hex(content) != r.nativeChecksum(n.t) {
		n.t.Errorf("%s points to %s, sum %s", link, target, sha256Hex(content))
	}
}

// nativeChecksum returns the SHA-256 of the plugin for this machine's architecture.
func (r release) nativeChecksum(t *testing.T) string {
	t.Helper()
	sum := r.checksums(t)[pluginName+"_linux_"+runtime.GOARCH]
	if sum == "" {
		t.Fatalf("no plugin for %s", runtime.GOARCH)
	}
	return sum
}

// copyToTempDir copies the release files to a new directory, as if they had been downloaded, and
// returns the directory.
func (r release) copyToTempDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	check(t, os.CopyFS(dir, os.DirFS(r.OutDir)))
	return dir
}

// A document is a Markdown file from docs/, with its placeholders replaced for one release, node
// and registry.
type document struct {
	t    *testing.T
	text string
}

func (r release) loadDoc(t *testing.T, n *node, image string) document {
	t.Helper()
	text, err := os.ReadFile(installationDoc)
	check(t, err)
	return document{t, strings.NewReplacer(
		"v0.3.0", testVersion, "v0.3.1", nextVersion, "/usr/lib/openbao/plugins", n.plugins, "/etc/openbao/openbao.hcl", n.config,
		`"SHA256"`, `"`+r.nativeChecksum(t)+`"`, "registry.example.test/"+pluginName, image, "linux_amd64", "linux_"+runtime.GOARCH,
	).Replace(string(text))}
}

// codeBlock returns the code block with the given language and zero-based index in the section
// below heading.
func (d document) codeBlock(heading, language string, index int) string {
	d.t.Helper()
	_, section, found := strings.Cut("\n"+d.text, "\n"+heading+"\n")
	if !found {
		d.t.Fatalf("no heading %q", heading)
	}
	section = regexp.MustCompile(`(?m)^#{2,3} `).Split(section, 2)[0]
	blocks := regexp.MustCompile("(?ms)^```"+language+"\n(.*?)^```$").FindAllStringSubmatch(section, -1)
	if len(blocks) <= index {
		d.t.Fatalf("%s: %d blocks of %s", heading, len(blocks), language)
	}
	return blocks[index][1]
}
