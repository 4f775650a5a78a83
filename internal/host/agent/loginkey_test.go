// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/loginkeyfile"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/must"
)

func TestOlderPluginGetsSameQuoteWithoutSignature(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	key := must.Get(loginkeyfile.Ensure(f.loginKeyFile()))(t)
	must.OK(t, f.fetch("value", "404", "syntax"))
	signed, unsigned := f.server.logins[0], f.server.logins[1]
	if !key.Verify(signed.Quote, signed.LoginKeySignature) {
		t.Error("the first login is not signed")
	}
	if unsigned.LoginKeySignature != nil || !bytes.Equal(signed.Quote, unsigned.Quote) {
		t.Errorf("the second login is %+v", unsigned)
	}
}

func TestHostWithDamagedLoginKeyKeepsSecrets(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	writeFileWithParents(t, f.loginKeyFile(), "damaged")
	f.mustFetch("old")
	if err := f.fetch("new", "404", "login-key"); err == nil || !strings.Contains(err.Error(), "not an Ed25519 key") {
		t.Errorf("got %v", err)
	}
	f.wantValue("refused", "old")
}

func TestHostNoticesEndOfLoginKey(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	must.Get(loginkeyfile.Ensure(f.loginKeyFile()))(t)
	hasAlarm := func(kind AlarmKind) bool {
		return slices.ContainsFunc(f.State().Alarms, func(a Alarm) bool { return a.Kind == kind })
	}
	for i, login := range []struct {
		metadata string
		alarm    bool
	}{
		{metadata: ""},
		{metadata: loginkey.Required},
		{metadata: "", alarm: true},
		{metadata: "", alarm: true},
		{metadata: loginkey.TurnedOff},
		{metadata: ""},
		{metadata: loginkey.Required},
	} {
		f.server.loginKey = login.metadata
		f.mustFetch("value")
		if hasAlarm(AlarmLoginKey) != login.alarm || hasAlarm(AlarmSetup) {
			t.Errorf("login %d: %+v", i, f.State().Alarms)
		}
	}
	must.OK(t, os.Chmod(f.loginKeyFile(), 0o644))
	if !hasAlarm(AlarmSetup) {
		t.Error("a readable key raises no alarm")
	}
	if _, isReported := f.buildReport(f.State()).Alarm(string(AlarmSetup)); !isReported {
		t.Error("the report lacks the alarm about a readable key")
	}
	must.OK(t, os.Remove(f.loginKeyFile()))
	if !hasAlarm(AlarmSetup) {
		t.Error("a missing key raises no alarm")
	}
	must.OK(t, os.WriteFile(f.loginKeyFile(), []byte("damaged"), 0o600))
	if !hasAlarm(AlarmSetup) {
		t.Error("a damaged key raises no alarm")
	}
	f.server.loginKey = loginkey.TurnedOff
	f.mustFetch("value")
	if hasAlarm(AlarmSetup) {
		t.Error("a key that is turned off still raises an alarm")
	}
}
