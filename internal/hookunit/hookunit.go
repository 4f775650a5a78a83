// SPDX-License-Identifier: Apache-2.0

// Package hookunit decides whether the reload command of a certificate or secret has left its unit down. Such
// a unit would look as if the operator had stopped it.
//
// Start with [Check].
package hookunit

import (
	"context"
	"fmt"
	"time"

	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
)

// startTimeout allows for a command that starts its unit in the background.
const startTimeout = 15 * time.Second

// IsDown reports whether a unit is not running, and nothing has taken its place. address is "" for a service
// without a probe.
func IsDown(ctx context.Context, unit service.Controller, address string) bool {
	ctx = context.WithoutCancel(ctx) // an interruption must not make a stopped unit look intact
	status, err := service.StatusOf(ctx, unit)
	switch {
	case err != nil:
		return false
	case status.Activity != service.Stopped && status.Activity != service.Failed:
		return false
	case address != "":
		return probe.CheckListening(ctx, address) != nil
	}
	return status.Activity == service.Failed || !service.AwaitsConnection(ctx, unit)
}

// Check returns an error if a command has succeeded, but a unit that ran before it stays down.
func Check(ctx context.Context, command string, unit service.Controller, address string) error {
	deadline := time.Now().Add(startTimeout)
	for IsDown(ctx, unit, address) {
		if time.Now().After(deadline) {
			return fmt.Errorf("%s has stopped %s: %w", command, unit.Name(), service.ErrNotRunning)
		}
		time.Sleep(100 * time.Millisecond) // a controller reports no events, so poll
	}
	return nil
}
