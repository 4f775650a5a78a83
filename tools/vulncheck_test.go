// SPDX-License-Identifier: Apache-2.0

package tools_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// advisory is a fake vulnerability in os.ReadFile. Its format argument is the Go version that fixes
// the vulnerability.
const advisory = `{
  "id": "GO-0000-0001", "modified": "2026-01-01T00:00:00Z", "summary": "Test advisory",
  "affected": [{
    "package": {"name": "stdlib", "ecosystem": "Go"},
    "ranges": [{"type": "SEMVER", "events": [{"introduced": "0"}, {"fixed": %q}]}],
    "ecosystem_specific": {"imports": [{"path": "os", "symbols": ["ReadFile"]}]}
  }],
  "database_specific": {"url": "https://example.test/GO-0000-0001"}
}`

const program = `package main

import "os"

func main() { _, _ = os.ReadFile("file") }
`

func writeFiles(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, content := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// writeDatabase writes a vulnerability database with one advisory and returns its URL.
func writeDatabase(t *testing.T, fixed string) string {
	t.Helper()
	return "file://" + writeFiles(t, map[string]string{
		"index/db.json":        `{"modified": "2026-01-01T00:00:00Z"}`,
		"index/modules.json":   fmt.Sprintf(`[{"path": "stdlib", "vulns": [{"id": "GO-0000-0001", "fixed": %q}]}]`, fixed),
		"ID/GO-0000-0001.json": fmt.Sprintf(advisory, fixed),
	})
}

// newMinimalCheckout creates a tree with the real Makefile, script and go.mod files, but only one
// small program in each module. Analyzing the real code would take minutes.
func newMinimalCheckout(t *testing.T) string {
	t.Helper()
	dir := writeFiles(t, map[string]string{"main.go": program, "tools/main.go": program, "bench/main.go": program})
	copyFiles := exec.CommandContext(t.Context(), "cp", "--parents", "-t", dir,
		"Makefile", "tools/vulncheck.sh", "go.mod", "go.sum", "tools/go.mod", "tools/go.sum", "bench/go.mod", "bench/go.sum")
	copyFiles.Dir = ".."
	if output, err := copyFiles.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	return dir
}

func TestVulncheck(t *testing.T) {
	unavailable := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer unavailable.Close()
	stopped := httptest.NewServer(http.NotFoundHandler())
	stopped.Close()

	const modules = 3
	checkout := newMinimalCheckout(t)
	for _, tt := range []struct {
		name, database string
		pass           bool
		want           string
		count          int
	}{
		{"stopped server", stopped.URL, false, "was not checked", 1},
		{"unavailable server", unavailable.URL, false, "was not checked", 1},
		{"missing directory", "file://" + t.TempDir() + "/missing", false, "is not a vulnerability database", 1},
		{"empty directory", "file://" + t.TempDir(), false, "is not a vulnerability database", 1},
		{"fixed", writeDatabase(t, "1.1.0"), true, "No vulnerabilities found", modules},
		{"vulnerable", writeDatabase(t, "1.999.0"), false, "Vulnerability #1: GO-0000-0001", modules},
	} {
		t.Run(tt.name, func(t *testing.T) {
			output, err := exec.CommandContext(t.Context(), "make", "-C", checkout, "vulncheck", "VERSION=v1.2.3", "VULNDB="+tt.database).CombinedOutput()
			if (err == nil) != tt.pass || strings.Count(string(output), tt.want) != tt.count {
				t.Errorf("got error %v, want pass=%t and %d times %q in:\n%s", err, tt.pass, tt.count, tt.want, output)
			}
		})
	}
}
