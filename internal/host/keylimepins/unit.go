// SPDX-License-Identifier: Apache-2.0

// Package keylimepins pins the settings of this host's Keylime agents between restarts, checks those pins,
// and removes them. Package keylimeguard explains what a pin is.
//
// Start with [Ensure].
package keylimepins

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/coreos/go-systemd/v22/unit"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/system/service"
)

// Ensure pins the settings of the configured Keylime agent, and of both Keylime agents' usual units, so that
// the pins also apply to a start at boot. It restarts nothing. [Check] explains a setting that it skips.
func Ensure(ctx context.Context, configured service.Spec) error {
	errs := []error{pin(ctx, configured)}
	for _, name := range keylimeguard.UsualUnits() {
		errs = append(errs, pin(ctx, service.Spec{Root: configured.Root, Unit: name}))
	}
	return errors.Join(errs...)
}

func pin(ctx context.Context, spec service.Spec) error {
	controller, err := keylimeguard.FindService(ctx, spec)
	if errors.Is(err, service.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	defer controller.Close()
	return keylimeguard.PinService(ctx, controller)
}

// Remove deletes the pins of all units. The pins of a start command go with Keylime's certificates.
func Remove(ctx context.Context, root string) error {
	hasRemoved, err := keylimeguard.UnpinUnits(root)
	if err != nil || !hasRemoved || root != "/" {
		return err
	}
	return service.DaemonReload(ctx)
}

// UnitsInUse returns those of both Keylime agents' usual units that run, or that start at boot. Keylime's
// packages may also install these units on a server that never starts them.
func UnitsInUse(ctx context.Context) (names []string, err error) {
	states, err := service.States(ctx, keylimeguard.UsualUnits())
	for _, s := range states {
		if s.Load == "loaded" && (s.Enabled || s.Active != "inactive") {
			names = append(names, s.Name)
		}
	}
	return names, err
}

// Check returns an error unless the next start of a Keylime agent is known to be confined. It also describes
// the settings that a pin overrides.
func Check(ctx context.Context, spec service.Spec, attestation keylime.Attestation) (overridden []string, err error) {
	controller, err := keylimeguard.FindService(ctx, spec)
	if err != nil {
		return nil, err
	}
	defer controller.Close()
	pullAgent, _ := keylime.Find(keylime.Agent)
	if _, err := attestation.PayloadSettings(spec.Root, pullAgent, controller.Environment()); errors.Is(err, keylime.ErrPayloadsStayOn) {
		return nil, err
	}
	start, err := keylimeguard.DescribeStart(ctx, controller)
	if err != nil || start.Agent == nil {
		return nil, err
	}
	if overridden, err = start.Agent.CheckPins(); err != nil {
		return overridden, fmt.Errorf("%s: %w", controller.Name(), err)
	}
	if _, isUnit := controller.(*service.Unit); !isUnit || !start.Agent.Runs(keylime.Agent) {
		return overridden, nil
	}
	return overridden, checkMountUnit(ctx, start.Agent)
}

// checkMountUnit requires that systemd mounts the pull agent's tmpfs, whose directory the user keylime could
// otherwise replace with a symlink.
func checkMountUnit(ctx context.Context, agent *keylimeguard.Agent) error {
	dir, err := agent.SecureDir()
	if err != nil {
		return err
	}
	name := unit.UnitNamePathEscape(dir) + ".mount"
	states, err := service.States(ctx, []string{name})
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(states, func(s service.State) bool { return s.Load == "loaded" && s.Enabled }) {
		return fmt.Errorf("no unit requires %s", name)
	}
	return nil
}
