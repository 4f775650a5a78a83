// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/loginkeyfile"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

func (f secretsFixture) storedLoginKey() loginkeyfile.Offer {
	f.t.Helper()
	return must.Get(loginkeyfile.OfferOf(f.loginKeyFile()))(f.t)
}

func (f secretsFixture) lastLogin() *attest.LoginRequest {
	return f.server.logins[len(f.server.logins)-1]
}

func TestLoginCreatesAndOffersLoginKey(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.loginFilesRoot = f.root()
	f.mustFetch("value")
	key, login := f.storedLoginKey().Public, f.lastLogin()
	if login.LoginKey != string(key) || !login.LoginKeyVolatile || !key.Verify(login.Quote, login.LoginKeySignature) {
		t.Errorf("the login does not offer %s: %+v", key, login)
	}

	must.OK(t, os.Chmod(f.loginKeyFile(), 0o644))
	f.mustFetch("value")
	if login := f.lastLogin(); login.LoginKey != "" || !key.Verify(login.Quote, login.LoginKeySignature) {
		t.Errorf("a readable key must sign, but must not be offered: %+v", login)
	}
}

func TestReadOnlyAgentCreatesLoginKeyOnlyForJoin(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.tpm.LookOnly = true
	must.Get(f.Login(t.Context(), "keylime"))(t)
	if statedir.MayExist(f.loginKeyFile()) {
		t.Error("a read-only agent has created the key")
	}
	f.AllowNewLoginKey()
	must.Get(f.Login(t.Context(), "keylime"))(t)
	if f.lastLogin().LoginKey != string(f.storedLoginKey().Public) {
		t.Error("the trial login of a join offers no key")
	}
}

func TestHostKeepsSecretsWithOlderPlugin(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.mustFetch("old")
	before := len(f.server.logins)
	if err := f.fetch("new", "404", "syntax"); step.RuleOf(err) != attest.RuleSyntax || len(f.server.logins) != before+1 {
		t.Errorf("got %v after %d logins", err, len(f.server.logins)-before)
	}
	f.wantValue("refused", "old")
}

func TestHostWithLostLoginKeyKeepsSecretsAndPrintsNewKey(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.server.loginKey = loginkey.Required
	f.mustFetch("old")
	must.OK(t, os.WriteFile(f.loginKeyFile(), []byte("damaged"), 0o600))
	err := f.fetch("new", "404", "login-key")
	if want := `login_key = "` + string(f.storedLoginKey().Public) + `"`; !strings.Contains(errhint.Of(err), want) {
		t.Errorf("got %v, with the hint %q", err, errhint.Of(err))
	}
	if !strings.Contains(errhint.Of(err), "exclude login.key") {
		t.Errorf("the hint %q does not name configuration management", errhint.Of(err))
	}
	if refused, ok := errors.AsType[*UnrecordedKeyError](err); !ok || refused.Key != f.storedLoginKey().Public {
		t.Errorf("got %#v", err)
	}
	f.wantValue("refused", "old")
}

func (f secretsFixture) hasAlarm(kind AlarmKind) bool {
	return slices.ContainsFunc(f.State().Alarms, func(a Alarm) bool { return a.Kind == kind })
}

func TestHostWithoutUsableLoginKeyRaisesAlarm(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.mustFetch("value")
	if f.hasAlarm(AlarmLoginKey) {
		t.Error("a key that the next login records raises an alarm")
	}
	must.OK(t, os.Chmod(f.loginKeyFile(), 0o644))
	for metadata, want := range map[string][2]bool{"": {true, false}, loginkey.Required: {false, true}, loginkey.TurnedOff: {}} {
		f.server.loginKey = metadata
		f.mustFetch("value")
		if got := [2]bool{f.hasAlarm(AlarmLoginKey), f.hasAlarm(AlarmSetup)}; got != want {
			t.Errorf("metadata %q: %+v", metadata, f.State().Alarms)
		}
	}
}

func TestHostNoticesLossOfLoginKey(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.server.loginKey = loginkey.Required
	f.mustFetch("value")
	must.OK(t, os.Remove(f.loginKeyFile()))
	if _, isReported := f.buildReport(f.State()).Alarm(string(AlarmSetup)); !isReported {
		t.Error("the report lacks the alarm about a missing key")
	}
	must.OK(t, os.WriteFile(f.loginKeyFile(), []byte("damaged"), 0o600))
	if !f.hasAlarm(AlarmSetup) {
		t.Error("a damaged key raises no alarm")
	}
}
