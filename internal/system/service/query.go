// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"

	"funlab.casa/omen/internal/util/sleep"
)

// queryRetryTimeout allows for "systemctl daemon-reexec" or a restart of D-Bus, which package upgrades run.
const queryRetryTimeout = 5 * time.Second

// query calls read, which must change nothing. If systemd gives no response, query repeats the call on new
// connections, because bus may be gone.
func query(ctx context.Context, bus *dbus.Conn, read func(*dbus.Conn) error) error {
	err := read(bus)
	deadline := time.Now().Add(queryRetryTimeout)
	for isUnanswered(err) && time.Now().Before(deadline) && sleep.For(ctx, jobPollInterval) {
		err = readOnNewConnection(ctx, read)
	}
	return err
}

func readOnNewConnection(ctx context.Context, read func(*dbus.Conn) error) error {
	bus, err := connect(ctx)
	if err != nil {
		return fmt.Errorf("connect to systemd: %w", err)
	}
	defer bus.Close()
	return read(bus)
}

// isUnanswered reports whether err comes from the connection or from D-Bus, and not from systemd.
func isUnanswered(err error) bool {
	response, isResponse := errors.AsType[godbus.Error](err)
	if !isResponse {
		return err != nil
	}
	const prefix = "org.freedesktop.DBus.Error."
	return slices.Contains([]string{prefix + "NoReply", prefix + "Disconnected", prefix + "ServiceUnknown", prefix + "NameHasNoOwner"}, response.Name)
}
