// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"

	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/system/hookunit"
	"funlab.casa/omen/internal/system/service"
)

// A reload command may stop its service, and then fail to start it. The unit would look as if the operator
// had stopped it, so the installation has to notice that, and the rollback has to start the unit.

// findHookUnit returns the unit that the reload command of an item may stop, or nil if none is known.
func findHookUnit(ctx context.Context, cfg installerConfig, item Item, controller service.Controller) (unit service.Controller, err error) {
	_, isUnit := controller.(*service.Unit)
	_, isReloadOnly := controller.(*service.ReloadOnly)
	switch {
	case len(item.Service.Reload) == 0:
	case isUnit:
		unit = controller
	case isReloadOnly && item.ProfileUnit != "":
		unit, err = findProfileUnit(ctx, service.Spec{Root: cfg.Root, Unit: item.ProfileUnit})
	}
	return unit, err
}

// findProfileUnit returns nil if the service runs in another way, and an error if systemd cannot tell.
func findProfileUnit(ctx context.Context, spec service.Spec) (service.Controller, error) {
	unit, err := keylimeguard.FindService(ctx, spec)
	switch {
	case err == nil:
		return unit, nil
	case errors.Is(err, service.ErrNotFound):
		return nil, nil
	}
	if _, err := service.States(ctx, []string{spec.Unit}); err != nil {
		return nil, err
	}
	if unit, err = keylimeguard.FindService(ctx, spec); err != nil { // systemd responds, so the unit itself is unusable
		return nil, nil //nolint:nilerr // the reload command needs no unit
	}
	return unit, nil
}

// observeHookUnit reports whether svc has a unit that its reload command may stop, and that runs.
func observeHookUnit(ctx context.Context, svc *managedService) (isRunning bool, err error) {
	if svc.hookUnit == nil {
		return false, nil
	}
	err = svc.hookUnit.Alive(ctx)
	if err != nil && !errors.Is(err, service.ErrNotRunning) {
		return false, fmt.Errorf("cannot tell whether %s runs, so its reload command was not run: %w", svc.hookUnit.Name(), err)
	}
	return err == nil, nil
}

// isLeftDown reports whether the unit of svc ran before its reload command, and nothing has taken its place.
// A unit that was not running is never started, because the service may run elsewhere, as in a container.
func isLeftDown(ctx context.Context, svc *managedService) bool {
	return svc.initialState.hookUnitRan && hookunit.IsDown(ctx, svc.hookUnit, svc.address)
}

// checkNotLeftDown returns an error if a reload command has succeeded, but has left its unit down.
func checkNotLeftDown(ctx context.Context, svc *managedService) error {
	if !svc.initialState.hookUnitRan {
		return nil
	}
	return hookunit.Check(ctx, svc.reload.Command[0], svc.hookUnit, svc.address)
}

// startIfLeftDown starts a unit that a reload command has left down.
func startIfLeftDown(ctx context.Context, hs *hostState, svc *managedService) error {
	if !isLeftDown(ctx, svc) {
		return nil
	}
	hs.config.Log.Warn("starting a unit that a reload command has stopped", "service", svc.hookUnit.Name())
	return svc.hookUnit.Restart(ctx)
}
