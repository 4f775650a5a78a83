// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"strings"
	"testing"
	"unicode/utf8"

	"funlab.casa/omen/internal/testutil/must"
)

func TestParsePolicyRejectsWhatMergingWouldLose(t *testing.T) {
	for policy, want := range map[string]string{
		`{"payload": "e30=", "signatures": []}`:                 "signed",
		`{"digests": {"/a": ["00"]}, "ima": {"dm_policy": {}}}`: "device-mapper",
		`{"digests": {}}`: "no files",
		`{"digests": `:    "unexpected end",
	} {
		if _, err := parsePolicy([]byte(policy)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", policy, err, want)
		}
	}
}

func TestAddRefusesConcurrentChange(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	t.Setenv("PATH", t.TempDir())
	lock := must.Get(lockPolicy("base"))(t)
	if _, err := Add(t.Context(), "base", nil); err == nil || !strings.Contains(err.Error(), "another command") {
		t.Errorf("with the lock held: %v", err)
	}
	must.OK(t, lock.Close())
	if _, err := Add(t.Context(), "base", nil); err == nil || !strings.Contains(err.Error(), "keylime_tenant is not in PATH") {
		t.Errorf("with the lock released: %v", err)
	}
}

func FuzzExtractPolicy(f *testing.F) {
	f.Add("{\"digests\": {\"/it's\u00a0é\": [\"00\"]},\n\"excludes\": [\"\\\\.\"]}")
	f.Add(`'runtime_policy': '\x`)
	pythonEscapes := strings.NewReplacer(`\`, `\\`, `'`, `\'`, "\n", `\n`, "\u00a0", `\xa0`)
	f.Fuzz(func(t *testing.T, text string) {
		_, _ = extractPolicy(text)
		_, _ = parsePolicy([]byte(text))
		got, err := extractPolicy("{'runtime_policy': '" + pythonEscapes.Replace(text) + "'}")
		if utf8.ValidString(text) && (err != nil || string(got) != text) {
			t.Errorf("got %q, %v, want %q", got, err, text)
		}
	})
}
