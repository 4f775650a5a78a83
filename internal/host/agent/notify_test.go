// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/termsafe"
)

func TestAlarmCommandRunsOnlyIfOthersCannotChangeIt(t *testing.T) {
	testenv.Require(t, testenv.Root())
	for mode, want := range map[os.FileMode]bool{0o755: true, 0o757: false} {
		a := newAgentWithStateDir(t.TempDir())
		script := filepath.Join(a.root(), "notify")
		writePrivateFile(t, script, "#!/bin/sh\n: >\"$0.ran\"\n")
		must.OK(t, os.Chmod(script, mode))
		a.config.Alarm.Command = []string{script}
		err := a.Notify(t.Context(), Alarm{Kind: AlarmTest})
		if ran := fileExists(script + ".ran"); ran != want {
			t.Errorf("mode %o: the command ran: %t, %v", mode, ran, err)
		}
	}
}

func TestAlertCarriesItsHint(t *testing.T) {
	saved := &stateFile{CheckInFailure: checkInFailure{Hint: "log in"}}
	saved.Failure = &Failure{Hint: "renew\nnow"}
	saved.Secrets = map[string]secrets.Record{"db": {Service: &Failure{Message: "db", Hint: "roll back"}}}
	for raised, want := range map[Alarm]string{
		{AlarmRenewal, alarm.Warning, "", "refused"}: "refused; hint: " + termsafe.Line("renew\nnow"),
		{AlarmRenewal, alarm.None, "", "resolved"}:   "resolved",
		{AlarmCheckIn, alarm.Warning, "", "refused"}: "refused; hint: log in",
		{AlarmSecret, alarm.Warning, "", "db"}:       "db; hint: roll back",
		{AlarmClock, alarm.Warning, "", "late"}:      "late",
	} {
		if got := alertReason(raised, saved); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	long := strings.Repeat("x", maxAlarmReasonSize)
	saved.Failure.Hint = long
	got := alertReason(Alarm{AlarmRenewal, alarm.Warning, "", long}, saved)
	if len(got) > maxAlarmReasonSize || !strings.HasSuffix(got, `"omen-agent doctor"`) {
		t.Errorf("a long reason and hint give %q", got)
	}
}
