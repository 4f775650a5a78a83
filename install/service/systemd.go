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
	detachedCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, cancel)
	bus, err := dbus.NewWithContext(detachedCtx)
	if stop() {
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

// readProperty reads one property of org.freedesktop.systemd1.Unit.
func readProperty[T any](ctx context.Context, u *Unit, name string) (value T, err error) {
	prop, err := u.bus.GetUnitPropertyContext(ctx, u.name, name)
	if err != nil {
		return value, fmt.Errorf("unit %s: %w", u.name, err)
	}
	value, _ = prop.Value.Value().(T)
	return value, nil
}

func (u *Unit) activeState(ctx context.Context) (string, error) {
	return readProperty[string](ctx, u, "ActiveState")
}

// jobID reads the number of a unit's job, 0 for none, out of its property Job.
func jobID(property any) uint32 {
	var id uint32
	if job, _ := property.([]any); len(job) > 0 {
		id, _ = job[0].(uint32)
	}
	return id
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
		if isActiveState(s.Active) || s.Active == "activating" {
			active = append(active, s.Name)
		}
	}
	return active, err
}

func parseState(name string, p map[string]any) State {
	return State{
		Name: name, Load: propertyValue[string](p, "LoadState"), Active: propertyValue[string](p, "ActiveState"), Sub: propertyValue[string](p, "SubState"),
		Result: propertyValue[string](p, "Result"), Restarts: propertyValue[uint32](p, "NRestarts"), PID: propertyValue[uint32](p, "MainPID"),
		Enabled: isEnabled(p), Stale: propertyValue[bool](p, "NeedDaemonReload"), Writable: propertyPaths(p["ReadWritePaths"]),
		Environment: propertyValue[[]string](p, "Environment"), Since: timestamp(p, "ActiveEnterTimestamp"), Changed: stateChangeTime(p),
	}
}

// stateChangeTime returns when the state changed last, corrected if the clock was set forward since.
func stateChangeTime(p map[string]any) time.Time {
	recorded := timestamp(p, "StateChangeTimestamp")
	corrected := time.Now().Add(time.Duration(monotonicTimestamp(p["StateChangeTimestampMonotonic"]) - Now()))
	if !recorded.IsZero() && corrected.After(recorded) {
		return corrected
	}
	return recorded
}

// timestamp reads a time of the wall clock; the zero time means never.
func timestamp(p map[string]any, name string) time.Time {
	if usec := propertyValue[uint64](p, name); usec > 0 {
		return time.UnixMicro(int64(usec))
	}
	return time.Time{}
}

// monotonicTimestamp reads a time of the monotonic clock.
func monotonicTimestamp(property any) Moment { return Moment(usecToDuration(property)) }

func isEnabled(p map[string]any) bool {
	return strings.HasPrefix(propertyValue[string](p, "UnitFileState"), "enabled") || len(propertyValue[[]string](p, "WantedBy")) > 0 || len(propertyValue[[]string](p, "RequiredBy")) > 0
}

// propertyPaths reads a list of paths, or of structures that begin with one.
func propertyPaths(property any) []string {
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
