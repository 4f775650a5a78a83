// SPDX-License-Identifier: Apache-2.0

// Package hookunit decides whether the reload command of a certificate or secret has left its unit down. Such
// a unit would look as if the operator had stopped it.
//
// Start with [Check].
package hookunit

import (
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
)

// startTimeout allows for a command that starts its unit in the background.
const startTimeout = 15 * time.Second

// IsDown reports whether a unit is known not to run, and nothing has taken its place. address is "" for a
// service without a probe.
func IsDown(ctx context.Context, unit service.Controller, address string) bool {
	return errors.Is(checkUp(ctx, unit, address), service.ErrNotRunning)
}

// checkUp returns [service.ErrNotRunning] if a unit is down, and another error if its state is unknown.
func checkUp(ctx context.Context, unit service.Controller, address string) error {
	ctx = context.WithoutCancel(ctx) // an interruption must not make a stopped unit look intact
	status, err := service.StatusOf(ctx, unit)
	switch {
	case err == nil && status.Activity != service.Stopped && status.Activity != service.Failed:
		return nil
	case address != "" && probe.CheckListening(ctx, address) == nil:
		return nil
	case err != nil:
		return err
	case address == "" && status.Activity == service.Stopped && service.AwaitsConnection(ctx, unit):
		return nil
	}
	return service.ErrNotRunning
}

// Check returns an error if a command has succeeded, but a unit that ran before it stays down or in an
// unknown state.
func Check(ctx context.Context, command string, unit service.Controller, address string) error {
	deadline := time.Now().Add(startTimeout)
	err := checkUp(ctx, unit, address)
	for err != nil && time.Now().Before(deadline) {
		time.Sleep(100 * time.Millisecond) // a controller reports no events, so poll
		err = checkUp(ctx, unit, address)
	}
	switch {
	case errors.Is(err, service.ErrNotRunning):
		return fmt.Errorf("%s has stopped %s: %w", command, unit.Name(), err)
	case err != nil:
		return fmt.Errorf("cannot check whether %s still runs after %s: %w", unit.Name(), command, err)
	}
	return nil
}
