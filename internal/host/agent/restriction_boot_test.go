// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/restoregap"
	"funlab.casa/omen/internal/testutil/must"
)

// A bootFixture is a host with a secret, whose clocks a test controls.
type bootFixture struct {
	secretsFixture
	sinceBoot, clockOffset time.Duration
}

func newBootFixture(t *testing.T) *bootFixture {
	f := &bootFixture{secretsFixture: newSecretsFixture(t, "/dev/shm")}
	f.uptime = func() time.Duration { return f.sinceBoot }
	f.now = func() time.Time { return time.Now().Add(f.clockOffset) }
	return f
}

// run stores the value "old" on the host, and applies the named steps. OpenBao then has the value "new".
func (f *bootFixture) run(steps string) {
	f.t.Helper()
	f.clockOffset = 0
	f.server.restores = ""
	f.server.restriction = ""
	f.mustFetch("old")
	for name := range strings.FieldsSeq(steps) {
		f.apply(name)
	}
}

func (f *bootFixture) apply(step string) {
	switch step {
	case "power-cycle":
		must.OK(f.t, os.RemoveAll(f.root()+"/run/omen-agent"))
		f.sinceBoot = time.Minute
	case "unseal":
		must.Get(f.UnsealSecrets(f.t.Context()))(f.t)
	case "boot":
		f.apply("power-cycle")
		f.apply("unseal")
	case "lose-file":
		must.OK(f.t, os.Remove(f.file("wifi/psk")))
	case "pass":
		f.reconcileSecrets(f.t.Context())
	case "restart":
		next := newTestAgent(f.config, f.installer, f.tpm.StateDir)
		next.tpm, next.bao, next.now, next.uptime = f.tpm, f.bao, f.now, f.uptime
		f.Agent = next
		f.apply("pass")
	case "attested":
		f.server.restriction = ""
		f.mustFetch("old")
	case "restore":
		f.server.restores = restoregap.Format(restoregap.Gap{From: 1, To: time.Now().Add(time.Hour).Unix()})
	case "only-copy":
		f.server.restriction = ""
		_ = f.fetch("404", "404")
		f.wantValue(step, "old")
	case "given-up", "missing", "violation":
		f.server.restriction = step
		if err := f.fetch("new", "404"); !IsRestricted(err) {
			f.t.Fatalf("%s: got %v", step, err)
		}
	case string(attest.RuleHostDisabled), string(attest.RuleBootPolicy):
		if err := f.fetch("new", "404", step, step); !IsRejected(err) {
			f.t.Fatalf("%s: got %v", step, err)
		}
	case "clock-forward":
		f.clockOffset += 48 * time.Hour
	case "clock-back":
		f.clockOffset -= 48 * time.Hour
	default:
		elapsed := must.Get(time.ParseDuration(step))(f.t)
		f.sinceBoot += elapsed
		f.clockOffset += elapsed
	}
}

func TestHostThatBootsRestrictedKeepsSecretsForTwoHours(t *testing.T) {
	f := newBootFixture(t)
	for name, tc := range map[string]struct {
		steps string
		want  string
	}{
		"a night":                    {steps: "boot given-up", want: "old"},
		"login before unsealing":     {steps: "power-cycle given-up unseal", want: "old"},
		"unsealed by the daemon":     {steps: "power-cycle pass given-up", want: "old"},
		"late first login":           {steps: "boot 3h pass given-up", want: "old"},
		"registrar down":             {steps: "boot given-up 1h missing 59m pass missing", want: "old"},
		"attested in time":           {steps: "boot given-up 1h attested 2h pass", want: "old"},
		"another night":              {steps: "boot given-up 1h boot given-up 90m pass", want: "old"},
		"restart":                    {steps: "boot given-up restart given-up", want: "old"},
		"clock set forward":          {steps: "boot given-up clock-forward pass given-up", want: "old"},
		"end at a login":             {steps: "boot given-up 1h given-up 1h given-up"},
		"end without OpenBao":        {steps: "boot given-up 2h pass"},
		"end at a failed login":      {steps: "boot given-up 2h boot-policy"},
		"end despite a restart":      {steps: "boot given-up 1h restart given-up 1h restart"},
		"end despite the clock":      {steps: "boot given-up clock-back 2h pass"},
		"end despite unsealing":      {steps: "boot given-up 1h lose-file unseal given-up 1h pass"},
		"reboot after the end":       {steps: "boot given-up 2h pass boot given-up"},
		"violation":                  {steps: "boot violation"},
		"later violation":            {steps: "boot given-up violation"},
		"quarantine":                 {steps: "boot given-up host-disabled"},
		"lapse after the boot":       {steps: "boot attested given-up"},
		"lapse after attestation":    {steps: "boot given-up attested given-up"},
		"lapse from a backup":        {steps: "restore given-up 1h given-up", want: "old"},
		"end after a restore":        {steps: "restore given-up 1h given-up 1h given-up"},
		"violation from a backup":    {steps: "restore violation"},
		"lapse after a restore":      {steps: "restore only-copy given-up"},
		"lapse after only a restart": {steps: "restart given-up"},
	} {
		f.run(tc.steps)
		f.wantValue(name, tc.want)
	}
}

func TestKeptSecretReloadsServiceOnlyForNewValue(t *testing.T) {
	f := newBootFixture(t)
	f.run("boot")
	marker := f.root() + "/reloaded"
	f.config.Secrets[0].Service = config.SecretService{Action: config.ActionReload, Reload: []string{"/bin/touch", marker}}
	f.apply("given-up")
	if s := f.State(); len(s.Alarms) != 1 || !strings.HasSuffix(s.Alarms[0].Reason, "will be deleted in 2h00m") {
		t.Errorf("the alarms are %+v", s.Alarms)
	}
	f.apply("attested")
	if s := f.State(); statedir.MayExist(marker) || len(s.Alarms) > 0 {
		t.Errorf("the service was reloaded, or the alarms %+v remain", s.Alarms)
	}
	f.mustFetch("new")
	if !statedir.MayExist(marker) {
		t.Error("a new value did not reload the service")
	}
}

func TestKeptSecretIsNotReportedAsResealed(t *testing.T) {
	f := newBootFixture(t)
	f.run("boot given-up")
	if r := must.Get(f.logInForSecrets(t.Context()))(t); !IsRestricted(r.resealErr) {
		t.Errorf("got %v", r.resealErr)
	}
}

func TestQuarantineReplacesRestrictionAsCause(t *testing.T) {
	f := newBootFixture(t)
	f.run("given-up host-disabled")
	if hasRestrictionAlarm(f.State()) {
		t.Error("the restriction is still shown")
	}
}
