// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"fmt"

	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
)

// A startConflict is a sign that the service of a disabled unit may already run in another way.
// Starting a second copy could overwrite the data of the first.
type startConflict struct {
	cause string
	unit  string // the unit that runs the service, if known
}

// findStartConflict returns nil if the stopped unit of svc is safe to start. A check that fails
// counts as a conflict.
func findStartConflict(ctx context.Context, svc *managedService, otherUnits []string) *startConflict {
	if len(otherUnits) > 0 {
		active, err := service.ActiveUnits(ctx, otherUnits)
		if err != nil {
			return &startConflict{cause: fmt.Sprintf("the service's other units cannot be checked: %v", err)}
		}
		if len(active) > 0 {
			return &startConflict{cause: active[0] + " is running", unit: active[0]}
		}
	}
	if service.AwaitsConnection(ctx, svc.controller) {
		return nil // the unit's own socket holds the port
	}
	port := probe.Port(svc.address)
	taken, err := service.HasListener(port)
	if err != nil {
		return &startConflict{cause: fmt.Sprintf("its port cannot be checked: %v", err)}
	}
	if taken {
		return &startConflict{cause: fmt.Sprintf("port %d is taken by %s", port, service.DescribeListener(port))}
	}
	return nil
}

func (c *startConflict) hint() string {
	const where = " for this certificate in fleet.toml, or unit in [certificate.service] of agent.toml"
	if c.unit != "" {
		return fmt.Sprintf("set service.unit = %q%s", c.unit, where)
	}
	return "if another unit runs this service, set service.unit" + where + ". If the service uses another port, set service.probe and start the service"
}

// startedUnits returns the stopped units that c has started, and logs them. It omits a unit that
// failed to start, which is reported as unverified instead.
func startedUnits(ctx context.Context, hs *hostState, c *change) (units []string) {
	for _, svc := range c.restarted {
		if !svc.initialState.wasStopped() || svc.hasStartCommand() {
			continue
		}
		status, err := service.StatusOf(ctx, svc.controller)
		if err == nil && status.Activity == service.Failed {
			continue
		}
		hs.config.Log.Info("started a unit that was not running", "service", svc.controller.Name())
		units = append(units, svc.controller.Name())
	}
	return units
}
