// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"

	"funlab.casa/omen/internal/util/errhint"
)

// connect opens a connection that outlives ctx, since a restart may have to be taken back.
func connect(ctx context.Context) (*dbus.Conn, error) {
	lasting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	release := context.AfterFunc(ctx, cancel)
	bus, err := dbus.NewWithContext(lasting)
	if release() {
		return bus, err
	}
	if err == nil {
		bus.Close()
	}
	return nil, ctx.Err()
}

// properties returns all properties of the unit.
func (u *Unit) properties(ctx context.Context) (map[string]any, error) {
	properties, err := u.bus.GetAllPropertiesContext(ctx, u.name)
	if err != nil {
		return nil, fmt.Errorf("unit %s: %w", u.name, err)
	}
	return properties, nil
}

// property reads one property of org.freedesktop.systemd1.Unit.
func property[T any](ctx context.Context, u *Unit, name string) (value T, err error) {
	found, err := u.bus.GetUnitPropertyContext(ctx, u.name, name)
	if err != nil {
		return value, fmt.Errorf("unit %s: %w", u.name, err)
	}
	value, _ = found.Value.Value().(T)
	return value, nil
}

func (u *Unit) active(ctx context.Context) (string, error) {
	return property[string](ctx, u, "ActiveState")
}

// jobOf reads the number of a unit's job, 0 for none, out of its property Job.
func jobOf(property any) uint32 {
	var number uint32
	if job, _ := property.([]any); len(job) > 0 {
		number, _ = job[0].(uint32)
	}
	return number
}

// State is a unit as systemd has it (org.freedesktop.systemd1(5)).
type State struct {
	Name     string
	Load     string    // LoadState: loaded, not-found, masked or what is wrong
	Enabled  bool      // something starts it at boot
	Active   string    // ActiveState
	Sub      string    // SubState: auto-restart while it waits for its next start
	Result   string    // of its last end
	Restarts uint32    // automatic ones since the last manual start
	Since    time.Time // when it became active
	Stale    bool      // NeedDaemonReload: its files are newer than what systemd has read
	Writable []string  // ReadWritePaths
	PID      uint32    // of its main process, 0 for none

	Environment []string  // Environment, as NAME=VALUE, for its next process
	Changed     time.Time // when its state changed last, as at a start or a reload, by today's clock
}

// ActiveUnits picks the units that are active, or about to be; none without systemd.
func ActiveUnits(ctx context.Context, names []string) (active []string, err error) {
	states, err := States(ctx, names)
	for _, s := range states {
		if running(s.Active) || s.Active == "activating" {
			active = append(active, s.Name)
		}
	}
	return active, err
}

func stateOf(name string, p map[string]any) State {
	return State{
		Name: name, Load: of[string](p, "LoadState"), Active: of[string](p, "ActiveState"), Sub: of[string](p, "SubState"),
		Result: of[string](p, "Result"), Restarts: of[uint32](p, "NRestarts"), PID: of[uint32](p, "MainPID"),
		Enabled: enabled(p), Stale: of[bool](p, "NeedDaemonReload"), Writable: pathsOf(p["ReadWritePaths"]),
		Environment: of[[]string](p, "Environment"), Since: timestamp(p, "ActiveEnterTimestamp"), Changed: changed(p),
	}
}

// changed returns when the state changed last, corrected if the clock was set forward since.
func changed(p map[string]any) time.Time {
	then := timestamp(p, "StateChangeTimestamp")
	byNow := time.Now().Add(time.Duration(momentOf(p["StateChangeTimestampMonotonic"]) - Now()))
	if !then.IsZero() && byNow.After(then) {
		return byNow
	}
	return then
}

// timestamp reads a time of the wall clock; the zero time means never.
func timestamp(p map[string]any, name string) time.Time {
	if since := of[uint64](p, name); since > 0 {
		return time.UnixMicro(int64(since))
	}
	return time.Time{}
}

// momentOf reads a time of the monotonic clock.
func momentOf(property any) Moment { return Moment(timeOf(property)) }

func enabled(p map[string]any) bool {
	return strings.HasPrefix(of[string](p, "UnitFileState"), "enabled") || len(of[[]string](p, "WantedBy")) > 0 || len(of[[]string](p, "RequiredBy")) > 0
}

// pathsOf reads a list of paths, or of structures that begin with one.
func pathsOf(property any) []string {
	var paths []string
	switch entries := property.(type) {
	case []string:
		for _, entry := range entries {
			paths = append(paths, strings.TrimLeft(entry, "-+"))
		}
	case [][]any:
		for _, entry := range entries {
			if len(entry) > 0 {
				name, _ := entry[0].(string)
				paths = append(paths, name)
			}
		}
	}
	return paths
}

// ReadAgain has systemd read its units again, and run its generators, as systemctl
// daemon-reload does. Where systemd does not run there is nothing to read.
func ReadAgain(ctx context.Context) error { return Enable(ctx, nil) }

// Enable has units started at each boot from now on, as systemctl enable does.
func Enable(ctx context.Context, names []string) error {
	return withBus(ctx, func(bus *dbus.Conn) error {
		var err error
		if len(names) > 0 {
			_, _, err = bus.EnableUnitFilesContext(ctx, names, false, false)
		}
		if err == nil {
			err = bus.ReloadContext(ctx)
		}
		if err != nil {
			return errhint.Errorf("run systemctl daemon-reload and read what it says", "systemd: %w", err)
		}
		return nil
	})
}

// BeginRestart has systemd restart a unit, as systemctl restart --no-block does: a process that
// asks this for its own unit ends by it.
func BeginRestart(ctx context.Context, name string) error {
	return withBus(ctx, func(bus *dbus.Conn) error {
		_, err := bus.RestartUnitContext(ctx, name, "replace", nil)
		return err
	})
}
