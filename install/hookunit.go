// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/hookunit"
)

// A reload command may stop its service, and then fail to start it. The unit would look as if the operator
// had stopped it, so the installation has to notice that, and the rollback has to start the unit.

// findHookUnit returns the unit that the reload command of an item may stop, or nil if none is known.
func findHookUnit(ctx context.Context, cfg installerConfig, item Item, controller service.Controller) service.Controller {
	if len(item.Service.Reload) == 0 {
		return nil
	}
	if _, isUnit := controller.(*service.Unit); isUnit {
		return controller
	}
	if _, isReloadOnly := controller.(*service.ReloadOnly); !isReloadOnly || item.ProfileUnit == "" {
		return nil
	}
	unit, err := service.Find(ctx, service.Spec{Root: cfg.Root, Unit: item.ProfileUnit})
	if err != nil { // the service runs in another way
		return nil
	}
	return unit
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
