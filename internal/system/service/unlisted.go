// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"fmt"

	"github.com/coreos/go-systemd/v22/dbus"

	"funlab.casa/omen/internal/util/sleep"
)

// ReloadWithoutRestart reloads a running unit, with reload's command if it has one. Unlike [Unit.Reload], it
// never starts or restarts the unit, and returns [ErrNoReload] instead. It does nothing if systemd is not running.
func ReloadWithoutRestart(ctx context.Context, name string, reload Reload) error {
	if err := reload.check(name); err != nil {
		return err
	}
	return withBus(ctx, func(bus *dbus.Conn) error {
		u := &Unit{name: name, bus: bus}
		properties, err := u.properties(ctx)
		if err != nil {
			return err
		}
		if reload.Signal != "" || !canReload(properties, reload) {
			return fmt.Errorf("%s %w", name, ErrNoReload)
		}
		if !sleep.For(ctx, reloadDelay(properties)) {
			return context.Cause(ctx)
		}
		if reload.IsZero() {
			return wrapReloadError(u.runJob(ctx, "reload", bus.ReloadUnitContext))
		}
		if err := reload.Await(ctx, "/", 0); err != nil {
			return err
		}
		_ = reload.Outcome(ctx, "/") // discard the result of an earlier run, which would take the place of this one
		return reload.run(ctx, "/")
	})
}
