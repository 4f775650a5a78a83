// SPDX-License-Identifier: Apache-2.0

package termwrap

import (
	"bytes"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/termtest"
)

func TestTextBreaksOnlyProse(t *testing.T) {
	const id = "sha256-0123456789abcdef0123456789ab"
	for name, tc := range map[string]struct{ text, want string }{
		"short":       {"a  b\n\nc ", "a  b\n\nc "},
		"prose":       {"note: the host has not logged in since it was enrolled\n", "note: the host has not logged in since\n  it was enrolled\n"},
		"columns":     {"web3  problem  The host is quarantined by an operator.", "web3  problem  The host is quarantined\n               by an operator."},
		"late column": {"ok  nginx  is installed  valid for one more day", "ok  nginx  is installed\n           valid for one more day"},
		"last column": {"ok  nginx  is installed  in use  for one day", "ok  nginx  is installed  in use\n           for one day"},
		"time":        {"the certificate expires 2026-12-27 12:00:00 UTC", "the certificate expires\n  2026-12-27 12:00:00 UTC"},
		"list item":   {"  announce the new CA to hosts by adding it", "  announce the new CA to hosts by adding\n    it"},
		"color":       {"\x1b[1;31mproblem\x1b[0m  üüüüüüüüüü üüüüüüüüüü üüüüüüüüü", "\x1b[1;31mproblem\x1b[0m  üüüüüüüüüü üüüüüüüüüü üüüüüüüüü"},
		"ID":          {"the TPM  " + id, "the TPM\n  " + id},
		"fingerprint": {"root  SHA-256 e3e3 85f7 8aa5 470c e95f f786 be0a 8c3f", "root  SHA-256\ne3e3 85f7 8aa5 470c e95f f786 be0a 8c3f"},
		"forged line": {"web3 says: omen unban 0123456789012345678901234567", "web3 says:\n  omen unban 0123456789012345678901234567"},
		"quoted":      {`to remove that setting, run "omen apply --prune" here`, "to remove that setting, run\n  \"omen apply --prune\" here"},
		"setting":     {`in the fleet file, write boot = "not signed" there`, "in the fleet file, write\n  boot = \"not signed\" there"},
		"long":        {"       Run: bao write auth/tpm/host/web3 allow_uncertified_ek=true", "       Run:\n  bao write auth/tpm/host/web3 allow_uncertified_ek=true"},
		"whole line":  {"omen-agent join https://bao.example.test:8200 0123 nginx", "omen-agent join https://bao.example.test:8200 0123 nginx"},
		"sentence":    {"to accept it, run this: omen enable web3. Otherwise find the other machine", "to accept it, run this:\n  omen enable web3. Otherwise find the\n  other machine"},
		"argument":    {"run: journalctl --grep 'not found. Hashes, or more'", "run:\n  journalctl --grep 'not found. Hashes, or more'"},
		"variable":    {"or raise the limit: BAO_NAMESPACE= bao list sys/quotas", "or raise the limit:\n  BAO_NAMESPACE= bao list sys/quotas"},
		"brackets":    {"Then add the host again soon (omen apply web3). Done", "Then add the host again soon\n  (omen apply web3). Done"},
		"subject":     {"hint: omen-agent and the plugin use different versions", "hint: omen-agent and the plugin use\n  different versions"},
		"config":      {"    tls { cert_file: a.crt, key_file: b.key }", "  tls { cert_file: a.crt, key_file: b.key }"},
	} {
		if got := Text(tc.text, 40); got != tc.want {
			t.Errorf("%s:\n%s\nwant:\n%s", name, got, tc.want)
		}
	}
}

func FuzzTextKeepsEveryWord(f *testing.F) {
	f.Add(`a  "b c" (omen apply x) run: bao read 'x. Y' k = "v w`, uint8(12))
	f.Add("  \"\n( = = =", uint8(1))
	f.Fuzz(func(t *testing.T, text string, width uint8) {
		if got := Text(text, int(width)); !slices.Equal(strings.Fields(got), strings.Fields(text)) {
			t.Errorf("%q became %q", text, got)
		}
	})
}

func TestOnlyTerminalsAreWrapped(t *testing.T) {
	text := strings.Repeat("word ", 20) + "end\n"
	write := func(w io.Writer) { must.Get(io.WriteString(NewWriter(w, Width(w)), text))(t) }
	var piped bytes.Buffer
	write(&piped)
	if shown := termtest.Capture(t, "dumb", "", write); piped.String() != text || strings.Count(shown, "\n") != 2 {
		t.Errorf("piped %q, shown %q", &piped, shown)
	}
}

var commandCallPattern = regexp.MustCompile(`termsafe\.Command\((?:append\(\[\]string\{)?"([a-z][^"]*)"`)

func TestEveryProgramInHintsIsKnown(t *testing.T) {
	found := 0
	for _, dir := range []string{"cmd", "install", "internal"} {
		must.OK(t, filepath.WalkDir("../../../"+dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.Contains(path, "/testutil/") {
				return err
			}
			for _, match := range commandCallPattern.FindAllSubmatch(must.Get(os.ReadFile(path))(t), -1) {
				found++
				if !slices.Contains(programs, string(match[1])) {
					t.Errorf("%s: add %s to programs, so that its commands are not wrapped", path, match[1])
				}
			}
			return nil
		}))
	}
	if found == 0 {
		t.Error("no command was found")
	}
}
