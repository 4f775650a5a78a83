// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// newProfileConfig returns a configuration with one certificate that uses the given profile. It appends
// extraTOML to the certificate's table.
func newProfileConfig(t *testing.T, agentFile, profile, extraTOML string) *config.Config {
	t.Helper()
	c, err := config.ParseDraft(agentFile, fmt.Appendf(nil, "[[certificate]]\nname = %[1]q\nprofile = %[1]q\n%s", profile, extraTOML))
	must.OK(t, err)
	return c
}

// An upgrade must not trigger renewals. Each built-in profile must therefore have the same
// fingerprint as its released TOML file in testdata. If this test fails, extend
// config.ForFingerprint instead of changing testdata.
func TestBuiltInProfilesKeepTheirFingerprint(t *testing.T) {
	files, err := filepath.Glob("testdata/released-profiles/*.toml")
	if err != nil || len(files) == 0 {
		t.Fatalf("no released profiles: %v", err)
	}
	dir := t.TempDir()
	for _, file := range files {
		text, err := os.ReadFile(file)
		must.OK(t, err)
		writeFileWithParents(t, filepath.Join(dir, config.ProgramsDir, filepath.Base(file)), string(text))
		profile := strings.TrimSuffix(filepath.Base(file), ".toml")
		for _, extraTOML := range []string{
			"", "key = \"auto\"", "[certificate.files]\nfolder = \"/srv/tls\"",
			"[certificate.service]\nunit = \"other\"", "[certificate.service]\nreload = [\"/bin/true\"]",
		} {
			released := newProfileConfig(t, filepath.Join(dir, "agent.toml"), profile, extraTOML)
			if fingerprint(newProfileConfig(t, "/nowhere/agent.toml", profile, extraTOML)) != fingerprint(released) {
				t.Errorf("profile %s with %q has a new fingerprint", profile, extraTOML)
			}
		}
	}
}

func TestRenamedSystemdUnitSupersedesConfig(t *testing.T) {
	for extraTOML, want := range map[string]bool{"": true, "[certificate.service]\nunit = \"db@old\"": false} {
		dir := t.TempDir()
		writeFileWithParents(t, filepath.Join(dir, config.ProgramsDir, "db.toml"), "[service]\nunit = \"db@{"+dir+"/clusters/*}.service\"\n")
		writeFileWithParents(t, filepath.Join(dir, "clusters/old"), "")
		loadConfig := func() (*config.Config, error) {
			return newProfileConfig(t, filepath.Join(dir, "agent.toml"), "db", extraTOML), nil
		}
		a := newTestAgent(newProfileConfig(t, filepath.Join(dir, "agent.toml"), "db", extraTOML), &install.Installer{}, dir)
		a.LoadConfig = loadConfig
		if a.Superseded() {
			t.Errorf("%q: superseded before the cluster was renamed", extraTOML)
		}
		must.OK(t, os.Rename(filepath.Join(dir, "clusters/old"), filepath.Join(dir, "clusters/new")))
		if got := a.Superseded(); got != want {
			t.Errorf("%q: superseded is %t after the cluster was renamed", extraTOML, got)
		}
	}
}

func TestProfileHintOnlyForProfileErrors(t *testing.T) {
	reloadErr := &service.ReloadError{Err: errors.New("exit status 1")}
	for _, tc := range []struct {
		profile, extraTOML string
		err                error
		wantHint           string // "" if the error must get no hint
	}{
		{"redis", "", reloadErr, `set action = "restart" in [certificate.service] of certificate redis`},
		{"redis", "[certificate.service]\nreload = [\"/bin/false\"]", reloadErr, ""},
		{"nginx", "", reloadErr, ""},
		{"redis", "", errors.New("disk full"), ""},
		{"caddy", "", new(probe.WrongLeafError), "--force"},
		{"cockpit", "", new(probe.WrongLeafError), "sort after cockpit.crt"},
	} {
		err := explainProfile(&newProfileConfig(t, "/nowhere/agent.toml", tc.profile, tc.extraTOML).Certificates[0], tc.err)
		hint := errhint.Of(err)
		if !errors.Is(err, tc.err) || !strings.Contains(hint, tc.wantHint) || (hint == "") != (tc.wantHint == "") {
			t.Errorf("%s with %q: hint %q, want %q", tc.profile, tc.extraTOML, hint, tc.wantHint)
		}
	}
}
