// SPDX-License-Identifier: Apache-2.0

package join

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestHandOverReplacesOnlyOtherCommand(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	j := &Join{Command: Command{Digest: "this"}}
	this := string(j.encodePendingJoin())
	active := systemdtest.Properties{"ActiveState": "active"}
	activating := systemdtest.Properties{"ActiveState": "activating"}
	for name, tc := range map[string]struct {
		saved, failing       string
		unit                 systemdtest.Properties
		damage               func(*testing.T, string)
		wantCalls, wantSaved string
		wantOK               bool
	}{
		"first command":          {wantCalls: "EnableUnitFiles RestartUnit", wantSaved: this, wantOK: true},
		"same command runs":      {saved: this, unit: active, wantSaved: this, wantOK: true},
		"other command is saved": {saved: "other", wantCalls: "EnableUnitFiles RestartUnit", wantSaved: this, wantOK: true},
		"other command runs":     {saved: "other", unit: activating, wantCalls: "StopUnit EnableUnitFiles RestartUnit", wantSaved: this, wantOK: true},
		"unit does not stop":     {saved: "other", unit: active, failing: "StopUnit", wantCalls: "StopUnit", wantSaved: "other"},
		"state is unknown":       {saved: "other", failing: "GetAll", wantSaved: "other"},
		"unit cannot be enabled": {failing: "EnableUnitFiles", wantCalls: "EnableUnitFiles", wantSaved: this},
		"unit is masked":         {unit: systemdtest.Properties{"LoadState": "masked"}},
		"file is unreadable":     {unit: active, damage: makeUnreadable},
		"file is unwritable":     {damage: blockWrites},
	} {
		t.Run(name, func(t *testing.T) {
			systemd := systemdtest.Start(t)
			systemd.SetUnit(pendingJoinUnit, tc.unit)
			systemd.Fail(tc.failing)
			j.ConfigPath = t.TempDir() + "/agent.toml"
			if tc.saved != "" {
				writeFile(t, j.pendingJoinPath(), tc.saved)
			}
			if tc.damage != nil {
				tc.damage(t, j.pendingJoinPath())
			}
			ok, err := j.handOverToUnit(t.Context())
			saved, _ := os.ReadFile(j.pendingJoinPath())
			if ok != tc.wantOK || string(saved) != tc.wantSaved {
				t.Errorf("got %t, %v, and saved %q", ok, err, saved)
			}
			wantCalls(t, systemd, tc.wantCalls)
		})
	}
}

func TestSavedJoinKeepsItsOptions(t *testing.T) {
	saved := &Join{
		ConfigPath: t.TempDir() + "/agent.toml", Device: "/dev/tpm0", TrustRoots: []string{"00"}, KeepStopped: true,
		Command: must.Get(ParseCommand("https://bao.example.test:8200", strings.Repeat("0", 64), nil))(t),
		Prune:   true, Force: true, Remove: []string{"nginx"}, Renew: []string{"haproxy"},
	}
	writeFile(t, saved.pendingJoinPath(), string(saved.encodePendingJoin()))
	loaded := &Join{ConfigPath: saved.ConfigPath}
	must.OK(t, loaded.loadPendingJoin())
	if !reflect.DeepEqual(loaded, saved) {
		t.Errorf("got %+v, want %+v", loaded, saved)
	}
}
