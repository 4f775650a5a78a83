// SPDX-License-Identifier: Apache-2.0

package join

import (
	"slices"
	"testing"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/internal/util/lists"
)

const (
	pullUnit = "keylime_agent.service"
	pushUnit = "keylime_push_model_agent.service"
)

func TestKeylimeAgentReplacesTheOther(t *testing.T) {
	file := must.Get(fleet.Parse("fleet.toml", []byte(plannedFleet+"agent.key = 'file'")))(t)
	for name, tc := range map[string]struct {
		remove []string
		use    error
	}{
		"not pruned":           {},
		"pruned while stopped": {remove: []string{"agent"}},
		"pruned while running": {remove: []string{"agent"}, use: agent.ErrMayBeInUse},
	} {
		t.Run(name, func(t *testing.T) {
			h := newPlannedHost(t, file)
			h.has.use["agent"] = tc.use
			c := h.join([]string{"nginx", keylime.PushAgent}, Customization{Settings: settings.Set{}, Prune: tc.remove != nil, Remove: tc.remove})
			checkAgentReplaced(t, c, "push-agent")
			if len(c.settings.Record) > 0 {
				t.Errorf("the record still has %s", c.settings.Record)
			}

			h.has.text = c.configText
			h.has.record = c.settings.Record
			checkAgentReplaced(t, h.join([]string{"nginx", "agent"}, Customization{Settings: h.entry.Settings}), "agent")
		})
	}
}

func TestPushAgentIsRenewedOnlyOnRequest(t *testing.T) {
	h := newPlannedHost(t, must.Get(fleet.Parse("fleet.toml", []byte(plannedFleet)))(t))
	profiles := []string{"nginx", keylime.PushAgent}
	first := h.join(profiles, Customization{Settings: settings.Set{}})
	h.has.text = first.configText
	h.has.record = first.settings.Record
	for _, renew := range [][]string{nil, {"push-agent"}} {
		if c := h.join(profiles, Customization{Settings: settings.Set{}, Renew: renew}); !slices.Equal(c.renew, renew) {
			t.Errorf("renews %q, want %q", c.renew, renew)
		}
	}
}

func checkAgentReplaced(t *testing.T, c *change, successor string) {
	t.Helper()
	if !slices.Equal(c.renew, []string{successor}) {
		t.Errorf("renews %q, want %s", c.renew, successor)
	}
	if len(c.vacate)+len(c.remove)+len(c.kept) > 0 {
		t.Errorf("vacates %q, removes %q, keeps %q", c.vacate, c.remove, c.kept)
	}
	if missing := lists.Subtract([]string{pullUnit, pushUnit}, c.units...); len(missing) > 0 {
		t.Errorf("a rollback would not restore %q", missing)
	}
}

func TestOnlyOtherKeylimeAgentIsDisabled(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	systemd := systemdtest.Start(t)
	with := func(profile, unit string) *config.Config {
		return &config.Config{Certificates: []config.Certificate{{Profile: profile, Service: config.Service{Unit: unit}}}}
	}
	pull, push := with(keylime.Agent, ""), with(keylime.PushAgent, "")
	for name, tc := range map[string]struct {
		before, next *config.Config
		enabled      string
		want         bool
	}{
		"to push":          {pull, push, pullUnit, true},
		"to pull":          {push, pull, pushUnit, true},
		"resumed":          {push, push, pullUnit, true},
		"custom unit":      {with(keylime.Agent, "own.service"), push, "own.service", true},
		"unchanged":        {pull, pull, pullUnit, false},
		"reused unit":      {pull, with(keylime.PushAgent, pullUnit), pullUnit, false},
		"no Keylime agent": {pull, with(keylime.Tenant, ""), pullUnit, false},
	} {
		systemd.SetUnit(tc.enabled, systemdtest.Properties{"UnitFileState": "enabled"})
		c := &change{otherAgentUnits: otherAgentUnits(tc.before, tc.next)}
		must.OK(t, c.disableOtherAgent(t.Context()))
		if calls := systemd.TakeCalls(); (calls != "") != tc.want {
			t.Errorf("%s: got the calls %q", name, calls)
		}
		systemd.SetUnit(tc.enabled, systemdtest.Properties{"UnitFileState": "disabled"})
	}
}
