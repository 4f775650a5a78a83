// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/conflict"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/testutil/must"
)

// healthyUnits returns the unit states of a working host that has the package installed. The tests
// in test/systemd use a real systemd.
func healthyUnits() []service.State {
	return []service.State{
		{Name: unitfile.Agent, Load: "loaded", Enabled: true, Active: "active", Sub: "running", Result: "success", Since: time.Now().Add(-time.Hour)},
		{Name: unitfile.Unseal, Load: "loaded", Enabled: true, Active: "active", Sub: "exited", Result: "success"},
	}
}

// mutateUnit resets the fake unit states to healthyUnits, and applies mutate to the unit at the
// given index.
func (h *testHost) mutateUnit(unit int, mutate func(*service.State)) {
	h.units = healthyUnits()
	mutate(&h.units[unit])
}

var agentUnitCheckTests = map[string]func(*testing.T){
	"agent-service": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantResult("agent-service", NotApplicable, "systemd is not running on this host")
		h.units = healthyUnits()
		h.wantOK("agent-service")
		for wantText, tc := range map[string]struct {
			status Status
			mutate func(*service.State)
		}{
			"the unit is enabled but not running":                  {Problem, func(u *service.State) { u.Active = "inactive" }},
			"it has failed: watchdog":                              {Problem, func(u *service.State) { u.Active, u.Result = "failed", "watchdog" }},
			"the unit keeps stopping (restarts: 7,":                {Problem, func(u *service.State) { u.Active, u.Sub, u.Restarts = "activating", "auto-restart", 7 }},
			"systemd cannot load the unit: bad-setting":            {Problem, func(u *service.State) { u.Load = "bad-setting" }},
			"it will not start at the next boot":                   {Warning, func(u *service.State) { u.Enabled = false }},
			"the unit is running, but needed 3 automatic restarts": {Warning, func(u *service.State) { u.Restarts = 3 }},
			"the unit is disabled, and nothing else":               {Warning, func(u *service.State) { u.Enabled, u.Active = false, "inactive" }},
			"it is masked, and nothing else":                       {Warning, func(u *service.State) { u.Load, u.Enabled, u.Active = "masked", false, "inactive" }},
			"the unit is not installed, and nothing else":          {Warning, func(u *service.State) { *u = service.State{Load: "not-found", Active: "inactive"} }},
		} {
			h.mutateUnit(0, tc.mutate)
			h.wantResult("agent-service", tc.status, wantText)
		}
		h.units[0] = service.State{Load: "not-found", Active: "inactive"}
		h.writeFile("etc/cron.d/omen", "17 * * * * root /usr/bin/omen-agent renew\n", 0o644)
		h.wantOK("agent-service") // the unit is still missing, but a cron job now runs the renewal
		h.wantResult("agent-service", OK, "omen-agent is run by /etc/cron.d/omen:1")
	},
	"unseal-service": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.units = healthyUnits()
		h.wantResult("unseal-service", NotApplicable, "no key is sealed")
		h.setCertificate("tenant", strings.Replace(h.certs["tenant"], `"file"`, `"sealed"`, 1))
		h.wantOK("unseal-service") // the first renewal will seal the key
		h.install("tenant", func(i *install.Item) { i.Sealed = []byte("what the TPM opens") })
		h.wantOK("unseal-service")
		h.mutateUnit(1, func(u *service.State) { u.Enabled = false })
		h.wantResult("unseal-service", Warning, "until the network is up and omen-agent.service unseals them")
		h.units[0].Enabled = false
		h.wantResult("unseal-service", Problem, "services will have no keys after a boot")
		h.mutateUnit(1, func(u *service.State) { u.Active, u.Result = "failed", "exit-code" })
		h.wantResult("unseal-service", Warning, "the unit has failed: exit-code")
		h.mutateUnit(1, func(u *service.State) { u.Load = "masked" })
		h.wantResult("unseal-service", Warning, "it is masked")
		h.mutateUnit(1, func(u *service.State) { u.Load = "not-found" })
		h.wantResult("unseal-service", Warning, "the unit is not installed")
	},
	"daemon-reload": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.units = healthyUnits()
		h.wantOK("daemon-reload")
		h.mutateUnit(0, func(u *service.State) { u.Stale = true })
		h.wantResult("daemon-reload", Warning, unitfile.Agent+": the unit file or agent.toml has changed")
		h.mutateUnit(1, func(u *service.State) { u.Stale = true })
		h.wantResult("daemon-reload", Warning, unitfile.Unseal+": the unit file or agent.toml has changed")
		h.mutateUnit(0, func(u *service.State) { u.PID, u.Changed = 1, time.Now().Add(time.Hour) })
		h.writeFile(config.DefaultPath, "", 0o600)
		h.wantOK("daemon-reload")
		h.units[0].Changed = time.Now().Add(-time.Hour)
		h.wantResult("daemon-reload", Warning, "agent.toml has changed since omen-agent read it")
		h.mutateUnit(0, func(u *service.State) { u.PID, u.Changed = 1, time.Now().Add(time.Hour) })
		h.writeFile("/etc/omen-agent/programs/shop.toml", "", 0o600)
		h.wantOK("daemon-reload")
		later := time.Now().Add(2 * time.Hour)
		must.OK(t, os.Chtimes(h.path("/etc/omen-agent/programs/shop.toml"), later, later))
		h.wantResult("daemon-reload", Warning, "shop.toml has changed since omen-agent read it")
	},
}

// A failed query to systemd does not mean that the host's units have a problem.
func TestUnitCheckSkippedOnSystemdError(t *testing.T) {
	h := newHostWithoutTPM(t)
	d := h.newDoctor()
	d.Only = []string{"agent-service"}
	d.unitStates = func(context.Context, []string) ([]service.State, error) { return nil, os.ErrPermission }
	results, err := d.Examine(t.Context())
	must.OK(t, err)
	if results[0].Status != NotApplicable || !strings.Contains(results[0].Message, "systemd does not respond: permission denied") {
		t.Errorf("%+v", results)
	}
}

// The alarm must be raised if nothing renews certificates, and must include the command that fixes
// it.
func TestAutoRenewalAlarm(t *testing.T) {
	root := t.TempDir()
	must.OK(t, os.MkdirAll(filepath.Dir(root+config.DefaultPath), 0o755))
	must.OK(t, os.WriteFile(root+config.DefaultPath, nil, 0o600))
	for _, tc := range []struct {
		unit service.State
		want string // substring of the alarm's reason; "" for no alarm
	}{
		{service.State{Load: "loaded", Active: "active", Enabled: true, Restarts: 9, PID: 1, Changed: time.Now().Add(time.Hour)}, ""},
		{service.State{Name: unitfile.Agent, Load: "loaded", Active: "active", Enabled: true, PID: 1, Changed: time.Now().Add(-time.Hour)}, "systemctl reload omen-agent.service"},
		{service.State{Load: "loaded", Active: "activating", Sub: "start", Enabled: true}, ""},
		{service.State{Load: "loaded", Active: "active"}, "systemctl enable omen-agent.service"},
		{service.State{Load: "loaded", Active: "inactive"}, "systemctl enable --now omen-agent.service"},
		{service.State{Load: "loaded", Active: "inactive", Enabled: true}, "systemctl daemon-reload && systemctl start"},
		{service.State{Load: "loaded", Active: "failed", Enabled: true}, "journalctl"},
		{service.State{Load: "loaded", Active: "activating", Sub: "auto-restart", Enabled: true}, "journalctl"},
		{service.State{Load: "masked", Active: "inactive"}, "unmask"},
		{service.State{Load: "not-found", Active: "inactive"}, "install the package"},
	} {
		unitStates := func(context.Context, []string) ([]service.State, error) { return []service.State{tc.unit, {}}, nil }
		got := (&checkEnv{unitStates: unitStates, search: conflict.Search{Root: root}}).autoRenewalAlarm(t.Context())
		if (got == nil) != (tc.want == "") || got != nil && !strings.Contains(got.Reason, tc.want) {
			t.Errorf("%+v: %+v", tc.unit, got)
		}
	}
	noSystemd := func(context.Context, []string) ([]service.State, error) { return nil, nil }
	if got := (&checkEnv{unitStates: noSystemd}).autoRenewalAlarm(t.Context()); got != nil {
		t.Errorf("without systemd: %+v", got)
	}
}
