// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/conflict"
	"funlab.casa/omen/internal/testutil/must"
)

// sound is what systemd says of a host with the package; the real one is asked by
// test/systemd.
func sound() []service.State {
	return []service.State{
		{Name: unitfile.Agent, Load: "loaded", Enabled: true, Active: "active", Sub: "running", Result: "success", Since: time.Now().Add(-time.Hour)},
		{Name: unitfile.Unseal, Load: "loaded", Enabled: true, Active: "active", Sub: "exited", Result: "success"},
	}
}

// says has systemd say another thing of one unit.
func (h *machine) says(unit int, bend func(*service.State)) {
	h.units = sound()
	bend(&h.units[unit])
}

var ownUnitBreaks = map[string]func(*testing.T){
	"agent-service": func(t *testing.T) {
		h := bareHost(t)
		h.bad("agent-service", NotApplicable, "systemd does not run here")
		h.units = sound()
		h.good("agent-service")
		for words, row := range map[string]struct {
			status Status
			bend   func(*service.State)
		}{
			"it is enabled but not running":             {Problem, func(u *service.State) { u.Active = "inactive" }},
			"it has failed: watchdog":                   {Problem, func(u *service.State) { u.Active, u.Result = "failed", "watchdog" }},
			"it keeps stopping: 7 restarts":             {Problem, func(u *service.State) { u.Active, u.Sub, u.Restarts = "activating", "auto-restart", 7 }},
			"systemd cannot load it: bad-setting":       {Problem, func(u *service.State) { u.Load = "bad-setting" }},
			"it will not start at the next boot":        {Warning, func(u *service.State) { u.Enabled = false }},
			"it is running, after 3 automatic restarts": {Warning, func(u *service.State) { u.Restarts = 3 }},
			"it is disabled, and nothing else":          {Warning, func(u *service.State) { u.Enabled, u.Active = false, "inactive" }},
			"it is masked, and nothing else":            {Warning, func(u *service.State) { u.Load, u.Enabled, u.Active = "masked", false, "inactive" }},
			"it is not installed, and nothing else":     {Warning, func(u *service.State) { *u = service.State{Load: "not-found", Active: "inactive"} }},
		} {
			h.says(0, row.bend)
			h.bad("agent-service", row.status, words)
		}
		h.units[0] = service.State{Load: "not-found", Active: "inactive"}
		h.place("etc/cron.d/omen", "17 * * * * root /usr/bin/omen-agent renew\n", 0o644)
		h.good("agent-service") // still not installed: an operator's own way
		h.bad("agent-service", OK, "omen-agent is run by /etc/cron.d/omen:1")
	},
	"unseal-service": func(t *testing.T) {
		h := bareHost(t)
		h.units = sound()
		h.bad("unseal-service", NotApplicable, "no key is sealed")
		h.certificate("tenant", strings.Replace(h.certs["tenant"], `"file"`, `"sealed"`, 1))
		h.good("unseal-service") // will be
		h.install("tenant", func(i *install.Item) { i.Sealed = []byte("what the TPM opens") })
		h.good("unseal-service")
		h.says(1, func(u *service.State) { u.Enabled = false })
		h.bad("unseal-service", Warning, "after a boot omen-agent.service unseals keys")
		h.units[0].Enabled = false
		h.bad("unseal-service", Problem, "after a boot services have no keys")
		h.says(1, func(u *service.State) { u.Active, u.Result = "failed", "exit-code" })
		h.bad("unseal-service", Warning, "it failed: exit-code")
		h.says(1, func(u *service.State) { u.Load = "masked" })
		h.bad("unseal-service", Warning, "it is masked")
		h.says(1, func(u *service.State) { u.Load = "not-found" })
		h.bad("unseal-service", Warning, "it is not installed")
	},
	"daemon-reload": func(t *testing.T) {
		h := bareHost(t)
		h.units = sound()
		h.good("daemon-reload")
		h.says(0, func(u *service.State) { u.Stale = true })
		h.bad("daemon-reload", Warning, unitfile.Agent+": it or agent.toml has changed")
		h.says(1, func(u *service.State) { u.Stale = true })
		h.bad("daemon-reload", Warning, unitfile.Unseal+": it or agent.toml has changed")
		h.says(0, func(u *service.State) { u.PID, u.Changed = 1, time.Now().Add(time.Hour) })
		h.place(config.DefaultPath, "", 0o600)
		h.good("daemon-reload")
		h.units[0].Changed = time.Now().Add(-time.Hour)
		h.bad("daemon-reload", Warning, "agent.toml has changed since it was read")
		h.says(0, func(u *service.State) { u.PID, u.Changed = 1, time.Now().Add(time.Hour) })
		h.place("/etc/omen-agent/programs/shop.toml", "", 0o600)
		h.good("daemon-reload")
		later := time.Now().Add(2 * time.Hour)
		must.OK(t, os.Chtimes(h.path("/etc/omen-agent/programs/shop.toml"), later, later))
		h.bad("daemon-reload", Warning, "shop.toml has changed since it was read")
	},
}

// TestSystemdDoesNotAnswer is no fault of the host's units.
func TestSystemdDoesNotAnswer(t *testing.T) {
	h := bareHost(t)
	d := h.doctor()
	d.Only = []string{"agent-service"}
	d.units = func(context.Context, []string) ([]service.State, error) { return nil, os.ErrPermission }
	results, err := d.Examine(t.Context())
	must.OK(t, err)
	if results[0].Status != NotApplicable || !strings.Contains(results[0].Seen, "systemd does not answer: permission denied") {
		t.Errorf("%+v", results)
	}
}

// TestUnattended: status warns where nothing renews, and says what to type.
func TestUnattended(t *testing.T) {
	root := t.TempDir()
	must.OK(t, errors.Join(os.MkdirAll(filepath.Dir(root+config.DefaultPath), 0o755), os.WriteFile(root+config.DefaultPath, nil, 0o600)))
	for _, row := range []struct {
		unit service.State
		want string // "" for nothing to say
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
		ask := func(context.Context, []string) ([]service.State, error) { return []service.State{row.unit, {}}, nil }
		got := (&exam{Doctor: Doctor{units: ask}, search: conflict.Search{Root: root}}).unattended(t.Context())
		if (got == nil) != (row.want == "") || got != nil && !strings.Contains(got.Reason, row.want) {
			t.Errorf("%+v: %+v", row.unit, got)
		}
	}
	silent := func(context.Context, []string) ([]service.State, error) { return nil, nil }
	if got := (&exam{Doctor: Doctor{units: silent}}).unattended(t.Context()); got != nil {
		t.Errorf("without systemd: %+v", got)
	}
}
