// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"fmt"
	"time"

	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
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
	if !svc.initialState.hookUnitRan {
		return false
	}
	ctx = context.WithoutCancel(ctx) // an interruption must not make a stopped unit look intact
	status, err := service.StatusOf(ctx, svc.hookUnit)
	switch {
	case err != nil, status.Activity == service.Running, status.Activity == service.Starting:
		return false
	case svc.address == "":
		return true
	}
	return probe.CheckListening(ctx, svc.address) != nil
}

// checkNotLeftDown returns an error if a reload command has succeeded, but has left its unit down. It allows
// for a command that starts the unit in the background.
func checkNotLeftDown(ctx context.Context, svc *managedService) error {
	deadline := time.Now().Add(settleTimeout)
	for isLeftDown(ctx, svc) {
		if time.Now().After(deadline) {
			return fmt.Errorf("%s has stopped %s: %w", svc.reload.Command[0], svc.hookUnit.Name(), service.ErrNotRunning)
		}
		time.Sleep(100 * time.Millisecond) // a controller reports no events, so poll
	}
	return nil
}

// startIfLeftDown starts a unit that a reload command has left down.
func startIfLeftDown(ctx context.Context, hs *hostState, svc *managedService) error {
	if !isLeftDown(ctx, svc) {
		return nil
	}
	hs.config.Log.Warn("starting a unit that a reload command has stopped", "service", svc.hookUnit.Name())
	return svc.hookUnit.Restart(ctx)
}
