// SPDX-License-Identifier: Apache-2.0

package keylimepins

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/coreos/go-systemd/v22/unit"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/service"
)

// Ensure pins the settings of both Keylime agents' usual units, and of the configured unit, which may be "".
// It never changes pins that it has written, and restarts nothing. [Check] explains a unit that it skips.
func Ensure(ctx context.Context, root, configuredUnit string) error {
	names := usualUnits()
	if configuredUnit != "" {
		names = append(names, configuredUnit)
	}
	var errs []error
	for _, name := range names {
		errs = append(errs, ensureUnit(ctx, root, name))
	}
	return errors.Join(errs...)
}

func usualUnits() []string {
	pull, _ := keylime.Find(keylime.Agent)
	push, _ := keylime.Find(keylime.PushAgent)
	return slices.Concat(pull.Units, push.Units)
}

// InstalledUnits returns those of both Keylime agents' usual units that systemd has loaded.
func InstalledUnits(ctx context.Context) (names []string, err error) {
	states, err := service.States(ctx, usualUnits())
	for _, s := range states {
		if s.Load == "loaded" {
			names = append(names, s.Name)
		}
	}
	return names, err
}

func ensureUnit(ctx context.Context, root, name string) error {
	variables, err := findMissingPins(ctx, root, name)
	if err != nil || len(variables) == 0 {
		return err
	}
	states, err := service.States(ctx, []string{name})
	if err != nil {
		return err
	}
	if slices.ContainsFunc(states, func(s service.State) bool { return s.Stale }) { // the unit's files may set other values
		if err := service.DaemonReload(ctx); err != nil {
			return err
		}
		if variables, err = findMissingPins(ctx, root, name); err != nil || len(variables) == 0 {
			return err
		}
	}
	if _, err := os.Lstat(dropInPath(root, name)); err == nil {
		return nil
	}
	if err := writeDropIn(root, name, variables); err != nil {
		return err
	}
	return service.DaemonReload(ctx)
}

func findMissingPins(ctx context.Context, root, name string) ([]string, error) {
	u, err := findUnit(ctx, service.Spec{Root: root, Unit: name})
	if errors.Is(err, errNoUnit) {
		return nil, nil
	}
	if u == nil {
		return nil, err
	}
	variables, _ := u.missingPins() // Check reports the obstacle
	return variables, nil
}

var errNoUnit = errors.New("the Keylime agent has no systemd unit")

// findUnit returns nil if the unit does not start as root, and therefore needs no pins.
func findUnit(ctx context.Context, spec service.Spec) (*agentUnit, error) {
	controller, err := service.Find(ctx, spec)
	if errors.Is(err, service.ErrNotFound) {
		return nil, errNoUnit
	}
	if err != nil {
		return nil, err
	}
	defer controller.Close()
	if _, isUnit := controller.(*service.Unit); !isUnit {
		return nil, errNoUnit
	}
	if controller.Account().UID != 0 {
		return nil, nil
	}
	profile, _ := keylime.Find(keylime.Agent) // both agents read the same files
	files, err := profile.Load(spec.Root)
	if err != nil {
		return nil, err
	}
	return &agentUnit{name: controller.Name(), programs: controller.Executables(), environment: controller.Environment(), files: files}, nil
}

// Check returns an error unless the next start of a Keylime agent is known to be confined. It also describes
// the settings that a pin overrides.
func Check(ctx context.Context, spec service.Spec) (overridden []string, err error) {
	u, err := findUnit(ctx, spec)
	if u == nil {
		return nil, err
	}
	missing, err := u.missingPins()
	switch {
	case err != nil:
		return nil, fmt.Errorf("%s: %w", u.name, err)
	case len(missing) > 0:
		return nil, fmt.Errorf("%s does not set %s", u.name, missing[0])
	case u.runs(keylime.Agent):
		return u.overridden(), checkMountUnit(ctx, u.secureDir())
	}
	return u.overridden(), nil
}

// checkMountUnit requires that systemd mounts dir, which the user keylime could otherwise replace with a symlink.
func checkMountUnit(ctx context.Context, dir string) error {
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
