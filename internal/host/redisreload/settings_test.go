// SPDX-License-Identifier: Apache-2.0

package redisreload

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestCredentialsAreReadFromConfig(t *testing.T) {
	for text, want := range map[string][]credentials{
		"":                                 nil,
		"# requirepass it's":               nil,
		"requirepass a\n  RequirePass b\r": {{password: "b"}},
		`requirepass "a \"b\" \x41\n\\"`:   {{password: "a \"b\" A\n\\"}},
		`requirepass 'a\'b\n'`:             {{password: `a'b\n`}},
		"requirepass a\nrequirepass \"\"":  nil,
		`user default on >"a b" ~* +@all`:  {{"default", "a b"}},
		"user app on >a +@read":            nil,
		"user old off >a +@all":            nil,
		"user ops on #0123 +@all":          nil,
		"user ops on >a +config|set":       {{"ops", "a"}},
		"masteruser peer\nmasterauth a":    {{"peer", "a"}},
		"include DIR/*.acl\nrequirepass b": {{password: "b"}, {"admin", "c"}},
		"dir DIR\naclfile users.acl":       {{"admin", "c"}},
	} {
		s, err := readTestSettings(t, text)
		if err != nil {
			t.Errorf("%q: %v", text, err)
			continue
		}
		if got := s.credentialsToTry(); !slices.Equal(got, append(want, credentials{})) {
			t.Errorf("%q: got %#v, want %#v", text, got, want)
		}
	}
}

func TestCommandLineOverridesConfigFile(t *testing.T) {
	s, err := readTestSettings(t, "port 1\nbind 10.0.0.1", "--port", "2", "--bind", "::1", "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	if s.value("port") != "2" || !slices.Equal(s.values["bind"], []string{"::1", "127.0.0.1"}) {
		t.Errorf("got %v", s.values)
	}
}

func TestConfigErrorsDoNotLeakPassword(t *testing.T) {
	for text, want := range map[string]string{
		"port 1\nrequirepass \"hunter2":              "redis.conf:2: a quote is not closed",
		"include DIR/redis.conf":                     "more than 64 files",
		"include DIR/absent.conf":                    "no such file",
		strings.Repeat("hunter2\n", maxFileSize/8+1): "read the configuration",
	} {
		_, err := readTestSettings(t, text)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%.40q: got %v, want %q", text, err, want)
		}
	}
	if text := fmt.Sprint(credentials{"admin", "hunter2"}); strings.Contains(text, "hunter2") {
		t.Errorf("a login prints as %s", text)
	}
}

// readTestSettings writes text to a temporary redis.conf and parses it. "DIR" in text is replaced
// with the temporary directory, which also contains a users.acl file.
func readTestSettings(t *testing.T, text string, options ...string) (*settings, error) {
	t.Helper()
	dir := t.TempDir()
	for name, content := range map[string]string{"redis.conf": strings.ReplaceAll(text, "DIR", dir), "users.acl": "user admin on >c +@all\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return readSettings(append([]string{filepath.Join(dir, "redis.conf")}, options...))
}
