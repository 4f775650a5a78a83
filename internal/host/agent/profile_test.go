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
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/util/errhint"
)

// draft returns a configuration with one certificate of a profile, and more lines below it.
func draft(t *testing.T, agentFile, profile, more string) *config.Config {
	t.Helper()
	c, err := config.Draft(agentFile, fmt.Appendf(nil, "[[certificate]]\nname = %[1]q\nprofile = %[1]q\n%s", profile, more))
	succeeds(t, err)
	return c
}

// An upgrade must not renew anything: each built-in profile must have the fingerprint of the data
// file that was released. If this fails, extend config.ForFingerprint and leave testdata alone.
func TestBuiltInProfilesKeepTheirFingerprint(t *testing.T) {
	files, err := filepath.Glob("testdata/released-profiles/*.toml")
	if err != nil || len(files) == 0 {
		t.Fatalf("no released profiles: %v", err)
	}
	dir := t.TempDir()
	for _, file := range files {
		text, err := os.ReadFile(file)
		succeeds(t, err)
		place(t, filepath.Join(dir, config.ProgramsFolder, filepath.Base(file)), string(text))
		profile := strings.TrimSuffix(filepath.Base(file), ".toml")
		for _, more := range []string{
			"", "key = \"auto\"", "[certificate.files]\nfolder = \"/srv/tls\"",
			"[certificate.service]\nunit = \"other\"", "[certificate.service]\nreload = [\"/bin/true\"]",
		} {
			released := draft(t, filepath.Join(dir, "agent.toml"), profile, more)
			if fingerprint(draft(t, "/nowhere/agent.toml", profile, more)) != fingerprint(released) {
				t.Errorf("profile %s with %q has a new fingerprint", profile, more)
			}
		}
	}
}

func TestRunningAgentIsSupersededWhenTheUnitMoves(t *testing.T) {
	for more, want := range map[string]bool{"": true, "[certificate.service]\nunit = \"db@old\"": false} {
		dir := t.TempDir()
		place(t, filepath.Join(dir, config.ProgramsFolder, "db.toml"), "[service]\nunit = \"db@{"+dir+"/clusters/*}.service\"\n")
		place(t, filepath.Join(dir, "clusters/old"), "")
		newest := func() (*config.Config, error) { return draft(t, filepath.Join(dir, "agent.toml"), "db", more), nil }
		a := agentOf(draft(t, filepath.Join(dir, "agent.toml"), "db", more), &install.Installer{}, dir)
		a.Newest = newest
		if a.Superseded() {
			t.Errorf("%q: superseded before the cluster was renamed", more)
		}
		succeeds(t, os.Rename(filepath.Join(dir, "clusters/old"), filepath.Join(dir, "clusters/new")))
		if got := a.Superseded(); got != want {
			t.Errorf("%q: superseded is %t after the cluster was renamed", more, got)
		}
	}
}

func TestFailureNamesTheProfileOnlyIfItIsResponsible(t *testing.T) {
	reloadErr := &service.ReloadError{Err: errors.New("exit status 1")}
	for _, row := range []struct {
		profile, more string
		err           error
		wantHint      string // "" if the error must stay as it is
	}{
		{"redis", "", reloadErr, `set action = "restart" in [certificate.service] of certificate redis`},
		{"redis", "[certificate.service]\nreload = [\"/bin/false\"]", reloadErr, ""},
		{"redis", "", errors.New("disk full"), ""},
		{"caddy", "", new(probe.WrongLeafError), "--force"},
		{"cockpit", "", new(probe.WrongLeafError), "sort after cockpit.crt"},
	} {
		err := explainProfile(&draft(t, "/nowhere/agent.toml", row.profile, row.more).Certificates[0], row.err)
		hint := errhint.Of(err)
		if !errors.Is(err, row.err) || !strings.Contains(hint, row.wantHint) || (hint == "") != (row.wantHint == "") {
			t.Errorf("%s with %q: hint %q, want %q", row.profile, row.more, hint, row.wantHint)
		}
	}
}
