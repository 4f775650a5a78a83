// SPDX-License-Identifier: Apache-2.0

package join

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/tpmsim"
)

const webTable = `[[certificate]]
name = "web"
profile = "tls-client"
files.directory = "/var/lib/web"
service.unit = "web.service"
`

func testDeletionChecksUseAgain(t *testing.T, sim *tpmsim.TPM) {
	for name, tc := range map[string]struct {
		state, ownKey                     string
		force, fails, wasKilled, isListed bool
		wantKept                          bool
	}{
		"stopped":                   {state: "inactive"},
		"running":                   {state: "active", wantKept: true},
		"forced":                    {state: "active", force: true},
		"update fails":              {state: "inactive", fails: true, wantKept: true},
		"killed update":             {state: "inactive", wasKilled: true},
		"own role":                  {state: "inactive", ownKey: "role = 'mine'", wasKilled: true, wantKept: true},
		"own names":                 {state: "inactive", ownKey: "common_name = 'web.test'", wasKilled: true, wantKept: true},
		"started since":             {state: "active", wasKilled: true, wantKept: true},
		"killed before its removal": {state: "inactive", wasKilled: true, isListed: true, wantKept: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newJoinFixture(t, sim)
			f.mustJoin()
			f.installCertificate()
			f.systemd.SetUnit("web.service", systemdtest.Properties{"ActiveState": tc.state})
			text := string(must.Get(os.ReadFile(f.ConfigPath))(t)) + webTable + tc.ownKey
			if tc.wasKilled {
				writeFile(t, f.joinFile(backupName), text)
			} else {
				f.Customization = Customization{Settings: settings.Set{}, Remove: []string{"tls-client"}, Force: tc.force}
			}
			if !tc.wasKilled || tc.isListed {
				writeFile(t, f.ConfigPath, text)
			}
			if tc.fails {
				f.systemd.Fail("EnableUnitFiles")
			}
			if _, err := f.Run(t.Context()); (err != nil) != tc.fails {
				t.Errorf("got the error %v", err)
			}
			wantExists(t, installedCertificate, tc.wantKept)
		})
	}
}

// A restricted host may finish an update without its new certificates, unless the update deletes an old one.
func testRestrictedHostKeepsPredecessor(t *testing.T, sim *tpmsim.TPM) {
	for name, tc := range map[string]struct {
		remove    []string
		wantError string
	}{
		"adds":     {},
		"replaces": {remove: []string{"tls-client"}, wantError: "restricts this host"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newJoinFixture(t, sim)
			f.published.KeylimeClients = &joindoc.Mount{Path: config.DefaultClientPath, Root: newRootPEM(t, "clients")}
			f.publish("keylime")
			f.mustJoin()
			f.installCertificate()
			f.installKeylimeCertificate()
			f.systemd.SetUnit("web.service", systemdtest.Properties{"ActiveState": "inactive"})
			text := string(must.Get(os.ReadFile(f.ConfigPath))(t)) + webTable
			edits := must.Get(documentEdits(&f.published, []string{"tenant"}, f.joinFile("")))(t)
			writeFile(t, f.ConfigPath, must.Get(applyEdits(text, edits...))(t))

			f.isRestricted.Store(true)
			f.Command.Programs = []string{"successor"}
			f.Settings = must.Get(settings.Parse("[profile.successor]\nfiles.directory = '/var/lib/successor'"))(t)
			f.Remove = tc.remove
			_, err := f.Run(t.Context())
			wantError(t, err, tc.wantError)
			wantExists(t, installedCertificate, true)
		})
	}
}

func testRecordFollowsConfig(t *testing.T, sim *tpmsim.TPM) {
	f := newJoinFixture(t, sim)
	f.mustJoin()
	plain := string(must.Get(os.ReadFile(f.ConfigPath))(t))
	text := plain + "[alarm]\n" + `command = ["/bin/page", "a\"b"]`
	writeFile(t, f.ConfigPath, text+" # from fleet.toml (96acb361)\n")
	must.Get(f.loadAgent())(t).KeepConfig()
	record := string(must.Get(os.ReadFile(f.joinFile(config.AppliedName)))(t))
	writeFile(t, f.ConfigPath, text) // as a formatter would leave it

	f.Customization = Customization{Settings: must.Get(settings.Parse("secret.wifi.owner = 'no-such-user'"))(t), Prune: true}
	_, err := f.Run(t.Context())
	wantError(t, err, "were undone")
	wantContent(t, f.ConfigPath, text)
	wantContent(t, f.joinFile(config.AppliedName), record)

	wantPrivateRecord := func() {
		t.Helper()
		if mode := must.Get(os.Stat(f.joinFile(config.AppliedName)))(t).Mode(); mode != 0o600 {
			t.Errorf("the record has mode %s", mode)
		}
	}
	wantPrivateRecord()
	must.OK(t, os.Chmod(f.joinFile(config.AppliedName), 0o644)) // as an earlier release has left it
	writeFile(t, f.ConfigPath, strings.Replace(text, "/bin/page", "/bin/hunter2", 1))
	f.Settings = must.Get(settings.Parse("alarm.command = ['/bin/true']"))(t)
	_, err = f.Run(t.Context())
	wantError(t, err, "alarm.command differs")
	if strings.Contains(err.Error(), "hunter2") {
		t.Errorf("the conflict shows the command: %v", err)
	}
	wantPrivateRecord()
	writeFile(t, f.ConfigPath, text)

	f.Settings = settings.Set{}
	f.mustJoin()
	wantContent(t, f.ConfigPath, plain)
	wantExists(t, f.joinFile(config.AppliedName), false)

	// The message must not say "undone" for a host that differs from its snapshot.
	f.systemd.SetUnit("web.service", systemdtest.Properties{"ActiveState": "active"})
	s := must.Get(takeSnapshot(t.Context(), []string{"web.service"}))(t)
	s.checkpoint = must.Get(must.Get(f.loadAgent())(t).Checkpoint())(t)
	f.systemd.SetUnit("web.service", systemdtest.Properties{"ActiveState": "failed"})
	f.installCertificate()
	must.OK(t, os.Chmod(config.SecretsDir+"/wifi/psk", 0o640))
	for _, want := range []string{"web.service is no longer running", "stay installed", "psk has another owner or mode"} {
		wantError(t, new(hostState).rollbackError(t.Context(), errRolledBack, nil, s), want)
	}
}

func testRollbackRestoresUnits(t *testing.T, sim *tpmsim.TPM) {
	f := newJoinFixture(t, sim)
	f.mustJoin()
	a := must.Get(f.loadAgent())(t)
	for _, tc := range []struct{ before, after, wantCalls string }{
		{"active", "active", ""},
		{"inactive", "failed", ""},
		{"deactivating", "inactive", ""},
		{"inactive", "active", "StopUnit"},
		{"active", "inactive", "RestartUnit"},
	} {
		f.systemd.SetUnit("web.service", systemdtest.Properties{"ActiveState": tc.before})
		s := must.Get(takeSnapshot(t.Context(), []string{"web.service"}))(t)
		s.checkpoint = must.Get(a.Checkpoint())(t)
		f.systemd.SetUnit("web.service", systemdtest.Properties{"ActiveState": tc.after})
		must.OK(t, f.removeAdditions(t.Context(), s, a))
		f.restartStoppedUnits(t.Context(), s)
		wantCalls(t, f.systemd, tc.wantCalls)
	}

	// Only a changed configuration needs a restart of omen-agent.service.
	h := must.Get(f.inspectHost(t.Context(), false))(t)
	defer h.close()
	f.Renew = []string{"nginx"}
	for changesConfig, want := range map[bool]string{false: "", true: "EnableUnitFiles RestartUnit"} {
		must.OK(t, f.restartRenewer(t.Context(), h, &plan{rawDocument: h.document, changesConfig: changesConfig}, a))
		wantCalls(t, f.systemd, want)
	}
}

func TestOnlyChangedSecretFailsUpdate(t *testing.T) {
	statuses := []secrets.Status{{Name: "wifi", Failure: &step.Failure{Message: "broken"}}}
	for name, want := range map[string]string{"wifi": "broken", "other": ""} {
		wantError(t, checkChangedSecrets(statuses, settings.Diff{Remove: []settings.Key{{Table: settings.Secret, Name: name}}}), want)
	}
}
