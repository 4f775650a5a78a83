// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"

	"github.com/coreos/go-systemd/v22/dbus"
)

// BeginStart queues a start job and returns without waiting, like systemctl start --no-block. It does
// nothing if systemd is not running.
func BeginStart(ctx context.Context, name string) error {
	return withBus(ctx, func(bus *dbus.Conn) error {
		_, err := bus.StartUnitContext(ctx, name, "replace", nil)
		return err
	})
}
