// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

// defaultColumn is the index of the column "Default" in a table of keys.
const defaultColumn = 2

// configTables returns the keys of each table of agent.toml, keyed by the table's heading in the
// documentation.
func configTables(t *testing.T) map[string][]string {
	t.Helper()
	found := map[string][]string{}
	collectKeys(t, found, "", reflect.TypeFor[config.Config](), "")
	delete(found, "")
	return found
}

func collectKeys(t *testing.T, found map[string][]string, heading string, table reflect.Type, path string) {
	t.Helper()
	for field := range table.Fields() {
		key := field.Tag.Get("toml")
		if !field.IsExported() {
			continue
		}
		if key == "" {
			t.Errorf("%s.%s has no toml tag", table, field.Name)
		}
		keyPath := strings.TrimPrefix(path+"."+key, ".")
		switch inner := field.Type; {
		case inner.Kind() == reflect.Slice && inner.Elem().Kind() == reflect.Struct && strings.HasSuffix(inner.Elem().PkgPath(), "/config"):
			collectKeys(t, found, "## [["+keyPath+"]]", inner.Elem(), keyPath)
		case inner.Kind() == reflect.Struct && inner.Field(0).Tag.Get("toml") != "":
			collectKeys(t, found, "## ["+keyPath+"]", inner, keyPath)
		default:
			found[heading] = append(found[heading], key)
		}
	}
}

// TestConfigurationKeysAreDocumented checks that every key of agent.toml has a row in its table's
// section, and that every row describes an existing key.
func TestConfigurationKeysAreDocumented(t *testing.T) {
	text := readFile(t, agentDoc)
	all := configTables(t)
	if len(all) != 15 {
		t.Fatalf("agent.toml has the tables %v", all)
	}
	for heading, keys := range all {
		body, _, _ := strings.Cut(findSection(t, text, heading), "\n### ")
		for _, key := range keys {
			if findRow(body, key) == nil {
				t.Errorf("%s: no row for %s", heading, key)
			}
		}
		for _, row := range tableRows(body) {
			if first := codeSpans(row[0]); len(first) == 1 && row[0] == "`"+first[0]+"`" && !slices.Contains(keys, first[0]) {
				t.Errorf("%s: %s is not a key", heading, first[0])
			}
		}
	}
}

func TestConfigurationDefaultsAreDocumented(t *testing.T) {
	c := loadConfig(t, minimalConfig)
	text := readFile(t, agentDoc)
	for _, want := range []struct{ heading, key, value string }{
		{"## [openbao]", "auth_path", c.OpenBao.AuthPath},
		{"## [tpm]", "device", c.TPM.Device},
		{"## [tpm]", "ek", c.TPM.EK},
		{"## [tpm]", "event_log", c.TPM.EventLog},
		{"## [pki]", "path", c.PKI.Path},
		{"## [[certificate]]", "ttl", strconv.Itoa(int(c.Certificates[0].TTL.Hours())) + "h"},
	} {
		row := findRow(findSection(t, text, want.heading), want.key)
		if row == nil || row[defaultColumn] != "`"+want.value+"`" {
			t.Errorf("%s %s: the default is %q, the document has %v", want.heading, want.key, want.value, row)
		}
	}
	if !strings.Contains(text, config.DefaultPath) {
		t.Errorf("the document does not name %s", config.DefaultPath)
	}
}

// minimalConfig is a complete agent.toml that sets only required keys.
const minimalConfig = `[openbao]
addresses = ["https://bao.example.test:8200"]
ca_file   = "/etc/omen-agent/openbao-ca.pem"
role      = "omen"

[pki]
anchor = "/etc/omen-agent/root.pem"

[[certificate]]
name    = "nginx"
profile = "nginx"
`

// filePathPattern matches a key of agent.toml whose value is the path of a file that must exist.
var filePathPattern = regexp.MustCompile(`\b(ca_file|anchor|client_ca|server_ca|ek_certificate|ek_intermediates|\w+_auth_file|pkcs12_password_file) *= *"/[^"]*"`)

// withExistingFiles creates a file in dir, and returns example with its path in place of the path of
// each file that must exist.
func withExistingFiles(t *testing.T, dir, example string) string {
	t.Helper()
	file := filepath.Join(dir, "file")
	must.OK(t, os.WriteFile(file, []byte("x"), 0o600))
	return filePathPattern.ReplaceAllString(example, "$1 = "+strconv.Quote(file))
}

// loadConfig loads an example with config.Load, after pointing its paths to a file that exists.
func loadConfig(t *testing.T, example string) *config.Config {
	t.Helper()
	return loadConfigInDir(t, t.TempDir(), example)
}

// loadConfigInDir is like loadConfig, but writes agent.toml to dir, which may have custom profiles.
func loadConfigInDir(t *testing.T, dir, example string) *config.Config {
	t.Helper()
	path := filepath.Join(dir, "agent.toml")
	must.OK(t, os.WriteFile(path, []byte(withExistingFiles(t, dir, example)), 0o600))
	c, err := config.Load(path)
	if err != nil {
		t.Fatalf("%v in\n%s", err, example)
	}
	return c
}

func TestProfileTableMatchesCode(t *testing.T) {
	body := findSection(t, readFile(t, profilesDoc), "## Keylime")
	for _, profile := range keylime.Profiles() {
		row := findRow(body, profile.Name)
		if row == nil {
			t.Errorf("no row for %s", profile.Name)
			continue
		}
		usage := (&config.Certificate{Profile: profile.Name}).Usage()
		wantTexts := append(slices.Clone(profile.Units), profile.Component, profile.PortKey)
		if usage != config.UsageRoot {
			wantTexts = append(wantTexts, usage+"Auth", "<host>."+strings.TrimPrefix(profile.Name, "keylime-"))
		}
		for _, want := range wantTexts {
			if !strings.Contains(strings.Join(row, "|"), want) {
				t.Errorf("%s: no %q in its row", profile.Name, want)
			}
		}
		if profile.Port != 0 && !strings.Contains(row[5], strconv.Itoa(profile.Port)) {
			t.Errorf("%s: port %d is not in its row", profile.Name, profile.Port)
		}
		var settings []string
		for _, setting := range profile.Settings {
			settings = append(settings, setting.Key)
		}
		if got := codeSpans(row[6]); !slices.Equal(got, settings) {
			t.Errorf("%s: settings %v, the code has %v", profile.Name, got, settings)
		}
	}
}
