// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"slices"

	"github.com/coreos/go-systemd/v22/dbus"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// otherKeylimeAgent maps the profile of each Keylime agent to the profile that it replaces. A host can
// run only one of them.
var otherKeylimeAgent = map[string]string{keylime.Agent: keylime.PushAgent, keylime.PushAgent: keylime.Agent}

// replacedAgentEdits removes the table of the Keylime agent that a command replaces. These edits must come
// first, so that a command with both Keylime agents stays invalid.
func replacedAgentEdits(command Command) (edits []tableEdit) {
	for profile, other := range otherKeylimeAgent {
		if hasProfile(command.Programs, profile) || slices.Contains(command.Extras, program.Extra{Kind: profile}) {
			edits = append(edits, tableEdit{name: "certificate", idKey: "profile", idValues: []string{other}, remove: true})
		}
	}
	return edits
}

// isReplacedAgent reports whether old belongs to a Keylime agent, and next has the other one.
func isReplacedAgent(old *config.Certificate, next *config.Config) bool {
	other, isAgent := otherKeylimeAgent[old.Profile]
	return isAgent && slices.ContainsFunc(next.Certificates, func(c config.Certificate) bool { return c.Profile == other })
}

// otherAgentUnits returns the units of the Keylime agent that next does not use. It includes the usual
// units even if before lacks that agent, because the join that replaced it may have been interrupted.
func otherAgentUnits(before, next *config.Config) (units []string) {
	var used []string
	for _, cert := range next.Certificates {
		used = append(used, agent.UnitOf(&cert))
		if name, isAgent := otherKeylimeAgent[cert.Profile]; isAgent {
			other, _ := keylime.Find(name)
			units = other.Units
		}
	}
	for _, old := range before.Certificates {
		if unit := agent.UnitOf(&old); unit != "" && isReplacedAgent(&old, next) {
			units = lists.Union(units, unit)
		}
	}
	return lists.Subtract(units, used...)
}

// disableOtherAgent disables those of [change.otherAgentUnits] that are enabled. The units of the two
// Keylime agents conflict, so either could win at a boot.
func (c *change) disableOtherAgent(ctx context.Context) error {
	if len(c.otherAgentUnits) == 0 {
		return nil
	}
	states, err := service.States(ctx, c.otherAgentUnits)
	if err != nil {
		return err
	}
	for _, unit := range states {
		if !unit.Enabled || unit.Load != "loaded" {
			continue
		}
		if err := disableUnit(ctx, unit.Name); err != nil {
			return errhint.Errorf("run: "+termsafe.Command("systemctl", "disable", unit.Name), "cannot disable the other Keylime agent: %w", err)
		}
	}
	return nil
}

func disableUnit(ctx context.Context, name string) error {
	bus, err := dbus.NewWithContext(ctx)
	if err != nil {
		return err
	}
	defer bus.Close()
	if _, err := bus.DisableUnitFilesContext(ctx, []string{name}, false); err != nil {
		return err
	}
	return bus.ReloadContext(ctx)
}
