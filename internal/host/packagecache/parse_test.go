// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/must"
)

const stanza = `Package: tool
Version: 0:1.0
architecture:  amd64
Description: a tool
 Package: other
 .
Filename: pool/tool.deb
Size: 12
SHA256: E3B0C44298FC1C149AFBF4C8996FB92427AE41E4649B934CA495991B7852B855`

func TestParseIndex(t *testing.T) {
	const tool = "tool amd64 1.0 pool/tool.deb"
	for name, test := range map[string]struct {
		text string
		want []string
	}{
		"no last newline": {stanza, []string{tool}},
		"two stanzas":     {"\n" + stanza + "\r\n\r\n\n" + stanza + "\n", []string{tool, tool}},
		"long line":       {"Provides: " + strings.Repeat("name, ", 50_000) + "\n" + stanza, []string{tool}},
		"no SHA-256":      {stanza + "\n\n" + strings.Replace(stanza, "SHA256", "MD5sum", 1), []string{tool}},
		"no file":         {strings.Replace(stanza, "Filename", "Name", 1), nil},
		"negative size":   {strings.Replace(stanza, "Size: ", "Size: -", 1), nil},
		"invalid name":    {strings.Replace(stanza, "Package: ", "Package: ../", 1), nil},
	} {
		var got []string
		must.OK(t, parseIndex(strings.NewReader(test.text), func(p packagelist.Package, b build) {
			got = append(got, p.String()+" "+b.filename)
		}))
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func FuzzParseIndex(f *testing.F) {
	f.Add(stanza)
	f.Add(stanza + "\n\n" + stanza + "\nSize: 99999999999999999999\n")
	f.Fuzz(func(t *testing.T, text string) {
		must.OK(t, parseIndex(strings.NewReader(text), func(p packagelist.Package, b build) {
			file := packagelist.File{Package: p, SHA256: b.sha256}
			if !file.IsValid() || b.size <= 0 || b.filename == "" || strings.Contains(b.filename, "\n") {
				t.Errorf("got %v with %+v", p, b)
			}
		}))
	})
}

func TestParseSourceFile(t *testing.T) {
	const signed = "Types: deb\nURIs: http://a.test\nSigned-By: /etc/apt/trusted.gpg.d/a.asc\nAllow-Weak: no"
	for _, test := range []struct{ name, text, want, auth string }{
		{"a.sources", signed + "\n#Trusted: yes\n\nTypes: deb\r\nTrusted:\r\n yes\r\n", signed + "\n\n", ""},
		{"a.sources", signed + "\n \nTrusted: yes\n", "", ""},
		{"a.list", "deb [allow-weak=no trusted=1] http://a.test ./\n", "", ""},
		{"a.list", "deb [allow-downgrade-to-insecure=yes] http://a.test ./\n", "", ""},
		{"a.list", "deb https://u:p%21@a.test/x@y ./\n", "deb https://a.test/x@y ./\n", "machine https://a.test/x@y login u password p!\n"},
		{"a.list", "deb https://token@a.test ./\n", "deb https://a.test ./\n", "machine https://a.test login token\n"},
	} {
		if got := parseSourceFile(test.name, test.text); got.text != test.want || got.auth != test.auth {
			t.Errorf("%q: got %+v", test.text, got)
		}
	}
}

func FuzzParseSourceFile(f *testing.F) {
	f.Add("deb [trusted=yes] http://a.test ./\ndeb http://u:p@b.test/ ./ # comment\n")
	f.Add("Types: deb\nURIs: https://@@/@\n\nTrusted: yes\n")
	f.Fuzz(func(t *testing.T, text string) {
		for name, option := range map[string]string{"a.list": " trusted=yes", "a.sources": "\nTrusted: yes"} {
			if got := parseSourceFile(name, text); strings.Contains("\n"+got.text, option) {
				t.Errorf("%s: got %q", name, got.text)
			}
		}
	})
}

// TestExampleSourcesAreValid lets apt list the indexes of the shipped examples, without downloading them.
func TestExampleSourcesAreValid(t *testing.T) {
	f := newFixture(t)
	for _, test := range []struct{ file, architecture, want, unwanted string }{
		{"debian.sources", "arm64", "debian-security/dists/trixie-security/main/binary-arm64/", "binary-amd64"},
		{"ubuntu.sources", "amd64", "archive.ubuntu.com/ubuntu/dists/noble/main/binary-amd64/", "ports/dists/noble/main/binary-amd64"},
		{"ubuntu.sources", "amd64v3", "archive.ubuntu.com/ubuntu/dists/noble/main/binary-amd64v3/", "ports/dists/noble/main/binary-amd64v3"},
		{"ubuntu.sources", "arm64", "ubuntu-ports/dists/noble/main/binary-arm64/", "/ubuntu/dists/noble/main/binary-arm64"},
	} {
		text := must.Get(os.ReadFile(filepath.Join("../../../dist/package-sources", test.file)))(t)
		a := apt{root: f.root, dir: t.TempDir(), lists: t.TempDir(), source: parseSourceFile(test.file, string(text)), architecture: test.architecture}
		must.OK(t, a.configure(t.Context(), aptConfig{}))
		urls := must.Get(a.run(t.Context(), "apt.conf", "apt-get", "indextargets", "--no-release-info", "--format", "$(URI)"))(t)
		if !strings.Contains(urls, test.want) || strings.Contains(urls, test.unwanted) {
			t.Errorf("%s for %s has the indexes:\n%s", test.file, test.architecture, urls)
		}
	}
}
