// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
)

func (b *fakeBao) handleReadValue(w http.ResponseWriter, dir string) {
	status, err := strconv.Atoi(b.secretResponses[dir])
	switch {
	case b.secretResponses[dir] == "unmounted":
		writeError(w, http.StatusNotFound, "no handler for route")
	case err != nil:
		writeJSON(w, map[string]any{"data": map[string]any{
			"data":     map[string]string{"psk": b.secretResponses[dir]},
			"metadata": map[string]any{"created_time": b.createdTime(dir)},
		}})
	case status == http.StatusNotFound:
		w.WriteHeader(status)
		writeJSON(w, map[string]any{"errors": []string{}})
	case status == http.StatusForbidden:
		writeError(w, status, "1 error occurred:\n\t* permission denied\n\n")
	default:
		writeError(w, status, "no")
	}
}

// A fakeVersion is the value that a fakeBao has last returned for a path.
type fakeVersion struct {
	mount, value string
	created      time.Time
}

// createdTime returns the creation time of the value in dir. As in OpenBao, each new value and each
// value in a new mount gets a later time.
func (b *fakeBao) createdTime(dir string) time.Time {
	if last := b.secretVersions[dir]; last.mount != b.kvMountUUID || last.value != b.secretResponses[dir] {
		setMapEntry(&b.secretVersions, dir, fakeVersion{b.kvMountUUID, b.secretResponses[dir], time.Now()})
	}
	return b.secretVersions[dir].created
}

func (b *fakeBao) handleReadMount(w http.ResponseWriter) {
	if b.kvMountUUID == "" {
		writeError(w, http.StatusForbidden, "preflight capability check returned 403")
		return
	}
	writeJSON(w, map[string]any{"data": map[string]any{"type": "kv", "uuid": b.kvMountUUID, "options": map[string]string{"version": "2"}}})
}

// A secretsFixture is an agent with one secret, "wifi", and a temporary root directory.
type secretsFixture struct {
	*loginFixture
	t      *testing.T
	server *fakeBao
}

func newSecretsFixture(t *testing.T, parentDir string) secretsFixture {
	t.Helper()
	s := newFakeBao(t)
	f := secretsFixture{newLoginFixture(t, s), t, s}
	root, err := os.MkdirTemp(parentDir, "secrets") // t.TempDir cannot choose the file system
	must.OK(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(root) })
	writeFileWithParents(t, root+"/run/other", "")
	f.installer.Root = root
	f.config.Seal.Policy = "none"
	f.config.Secrets = []config.Secret{{Name: "wifi", KeyMode: "0600", Service: config.SecretService{Action: config.ActionNone}}}
	return f
}

// fetch calls FetchSecrets. The arguments set the fake OpenBao's responses for the host-specific
// path, the shared path and the logins.
func (f secretsFixture) fetch(own, shared string, logins ...string) error {
	f.server.mu.Lock()
	f.server.secretResponses = map[string]string{"hosts": own, "shared": shared}
	f.server.loginScript = logins
	f.server.mu.Unlock()
	_, err := f.FetchSecrets(f.t.Context())
	return err
}

func (f secretsFixture) mustFetch(own string) {
	f.t.Helper()
	must.OK(f.t, f.fetch(own, "404"))
}

func (f secretsFixture) file(name string) string {
	return filepath.Join(f.root(), config.SecretsDir, name)
}

func (f secretsFixture) list(dir string) []string {
	f.t.Helper()
	names, err := statedir.List(f.file(dir))
	must.OK(f.t, err)
	return names
}

// wantValue checks that the secret has the given value and a sealed copy. If value is empty, it
// checks that neither exists.
func (f secretsFixture) wantValue(when, value string) {
	f.t.Helper()
	text, _ := os.ReadFile(f.file("wifi/psk"))
	if _, err := os.Stat(filepath.Join(f.tpm.StateDir, secrets.CopiesDir, "wifi")); string(text) != value || (err == nil) != (value != "") {
		f.t.Errorf("%s: value %q, not %q; sealed copy: %v", when, text, value, err)
	}
}

func TestSecretRemovalConditions(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	rejectTwice := func(rule attest.Rule) []string { return []string{string(rule), string(rule)} } // the agent retries once with a fresh TPM record
	for name, tc := range map[string]struct {
		own, shared string
		logins      []string
		want        string
	}{
		"own before shared":   {"own", "shared", nil, "own"},
		"no own":              {"404", "shared", nil, "shared"},
		"own is denied":       {"403", "shared", nil, "shared"},
		"own is not known":    {"500", "shared", nil, "old"},
		"shared is not known": {"404", "429", nil, "old"},
		"deleted":             {"404", "404", nil, ""},
		"denied":              {"403", "403", nil, ""},
		"another boot state":  {"own", "", []string{string(attest.RuleBootPolicy)}, "old"},
		"disabled":            {"own", "", rejectTwice(attest.RuleHostDisabled), ""},
		"unknown":             {"own", "", rejectTwice(attest.RuleHostUnknown), "old"},
		"pending":             {"own", "", rejectTwice(attest.RulePending), "old"},
	} {
		f.mustFetch("old")
		if err := f.fetch(tc.own, tc.shared, tc.logins...); (err != nil) != (tc.want == "old" || tc.logins != nil) {
			t.Errorf("%s: %v", name, err)
		}
		f.wantValue(name, tc.want)
		unknown := name == "unknown" || name == "pending"
		healthy := tc.want != "" && !unknown
		if state := f.State().secretReportEntries()[0].State; (state == report.SecretPresent) != healthy {
			t.Errorf("%s: reported as %s", name, state)
		}
		if s := f.State(); (s.Level < alarm.Warning) != healthy {
			t.Errorf("%s: the alarms are %+v", name, s.Alarms)
		}
	}
}

func TestSecretsAreNotWrittenToDisk(t *testing.T) {
	f := newSecretsFixture(t, "/var/tmp")
	err := f.fetch("own", "404")
	if _, statErr := os.Stat(f.file("")); err == nil || !strings.Contains(err.Error(), "not on a tmpfs") || statErr == nil {
		t.Errorf("%v; folder: %v", err, statErr)
	}
	if s := f.State(); s.Secrets[0].State != report.SecretFailed || s.Alarms[0].Kind != AlarmSecret {
		t.Errorf("%+v", s.Status)
	}
}

// A killed process may leave a secret half written. A reconcile pass must complete the files, and
// the next check-in must reload the service. Neither step needs a successful login.
func TestHalfWrittenSecretIsRecovered(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	copyPath := f.root() + "/told"
	f.mustFetch("new")
	f.config.Secrets[0].Service = config.SecretService{Action: config.ActionReload, Reload: []string{"/bin/cp", f.file("wifi/psk"), copyPath}}
	writeFileWithParents(t, f.file("wifi/psk"), "old")
	writeFileWithParents(t, f.file("wifi/.new"), "ne")
	writeFileWithParents(t, f.file(".wifi.json"), `{"writing": true}`)
	f.server.loginScript = []string{string(attest.RuleBootPolicy)}
	f.reconcileSecrets(t.Context())
	err := f.CheckIn(t.Context())
	if text, _ := os.ReadFile(copyPath); string(text) != "new" || !IsRejected(err) || len(f.list("wifi")) != 1 {
		t.Errorf("the service saw %q, files %v, %v", text, f.list("wifi"), err)
	}
}

func TestFailedSecretReloadRaisesAlarm(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.config.Secrets[0].Service = config.SecretService{Action: config.ActionReload, Reload: []string{"/bin/rm", f.root() + "/ready"}}
	if err := f.fetch("own", "404"); step.ErrorOf(err).Step != StepReload || len(f.State().Alarms) != 1 {
		t.Errorf("%v, %+v", err, f.State().Alarms)
	}
	writeFileWithParents(t, f.root()+"/ready", "")
	f.mustFetch("own")
	f.mustFetch("own")
	if len(f.State().Alarms) != 0 { // an unneeded second reload would have raised an alarm
		t.Errorf("%+v", f.State().Alarms)
	}
}

func TestDaemonKeepsSecretsOfNewerConfig(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.mustFetch("own")
	staleAgent := *f.Agent
	staleAgent.config = &config.Config{OpenBao: f.config.OpenBao, Seal: f.config.Seal}
	for _, loadErr := range []error{errors.New("no TOML"), nil} {
		staleAgent.LoadConfig = func() (*config.Config, error) { return f.config, loadErr }
		staleAgent.reconcileSecrets(t.Context())
		f.wantValue("after a pass with the older configuration", "own")
	}
	if !staleAgent.Superseded() {
		t.Error("it does not read agent.toml again")
	}
	staleAgent.LoadConfig = func() (*config.Config, error) { return staleAgent.config, nil }
	staleAgent.reconcileSecrets(t.Context())
	f.wantValue("when agent.toml does not name it", "")
}

// A certificate that is named "secrets" uses the same directory as the secrets.
func TestRemovingSecretsKeepsUnrelatedFiles(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	key := f.file("gen-000001/secrets.key")
	writeFileWithParents(t, key, "key")
	f.mustFetch("own")
	must.OK(t, f.secrets().RemoveAll())
	if _, err := os.Stat(key); err != nil || len(f.list("")) != 1 {
		t.Errorf("%v, %v", err, f.list(""))
	}
}
