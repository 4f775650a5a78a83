// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"crypto/sha256"
	"fmt"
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

func TestEditedChecksumListGivesSameEntries(t *testing.T) {
	digest := strings.Repeat("ab", 32)
	line := digest + "  /opt/tool"
	for _, text := range []string{line, "\ufeff" + line + "\r\n", "\n" + line + " \n", "# our hooks\n" + line, strings.ToUpper(digest) + " */opt/tool"} {
		file := filepath.Join(t.TempDir(), "list")
		must.OK(t, os.WriteFile(file, []byte(text), 0o600))
		got, err := readPrograms(t, "", file)
		if err != nil || len(got) != 1 || !got[allowlist.Entry{Digest: digest, Path: "/opt/tool"}] {
			t.Errorf("%q: got %v, %v", text, got, err)
		}
	}
}

func TestBootAggregateIsAllowedByItsDigest(t *testing.T) {
	digest := strings.Repeat("ab", 32)
	got := allowlist.List{}
	must.OK(t, addChecksums(got, strings.NewReader(digest+"  boot_aggregate")))
	if excludes := got.ToolExcludes(); len(got) != 1 || !got[allowlist.Entry{Digest: digest, Path: "boot_aggregate"}] || len(excludes) > 0 {
		t.Errorf("got %v, and the exclusions %q", got, excludes)
	}
}

func TestOutputOfSha256sumIsReadFromPipe(t *testing.T) {
	testenv.Require(t, testenv.Program("sha256sum"))
	dir := t.TempDir()
	want := allowlist.List{}
	var files []string
	for _, name := range []string{"plain", `a\x2db`, `a\nb`, `a\`, "a) = b", "été"} {
		file := filepath.Join(dir, name)
		writeFile(t, file, name, 0o600)
		files = append(files, file)
		want[allowlist.Entry{Path: strings.ReplaceAll(file, " ", "_"), Digest: fmt.Sprintf("%x", sha256.Sum256([]byte(name)))}] = true
	}
	for _, flag := range []string{"--text", "--binary", "--tag", "--zero"} {
		command := exec.Command("sha256sum", append([]string{flag}, files...)...)
		pipe := must.Get(command.StdoutPipe())(t).(*os.File)
		must.OK(t, command.Start())
		got, err := readPrograms(t, "", fmt.Sprint("/dev/fd/", pipe.Fd()))
		must.OK(t, command.Wait())
		if err != nil || !maps.Equal(got, want) {
			t.Errorf("%s: got %v:\n%s", flag, err, got.Encode())
		}
	}
}

func TestInvalidChecksumListIsRefused(t *testing.T) {
	digest := strings.Repeat("ab", 32)
	for text, want := range map[string]string{
		"":                      "empty",
		"#!/bin/true\n":         "line 1 is not",
		`\` + digest + `  /a\x`: "line 1 is not",
		"SM3 (/a) = " + digest:  "line 1 is not",
		`\` + digest + `  /a\n` + digest + "  /b": "cannot hold",
	} {
		if err := addChecksums(allowlist.List{}, strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

// FuzzChecksums checks that omen on the tenant's host receives exactly the parsed entries, one on each line.
func FuzzChecksums(f *testing.F) {
	for _, format := range []string{"%s  /bin/a b\r\n", `\%s */a\\b`, `\%s  /a\nb`, "# note\nSHA256 (memfd:a) = %s", "%s  /a\x00"} {
		f.Add(fmt.Sprintf(format, strings.Repeat("aB", 32)))
	}
	f.Fuzz(func(t *testing.T, text string) {
		list, written := allowlist.List{}, allowlist.List{}
		if addChecksums(list, strings.NewReader(text)) != nil {
			return
		}
		for line := range strings.FieldsFuncSeq(string(list.Encode()), func(r rune) bool { return r < ' ' }) {
			e, _ := parseChecksumLine(line)
			written[e] = true
		}
		if !maps.Equal(list, written) {
			t.Errorf("parsed %v, but wrote %v", list, written)
		}
	})
}
