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

// connect opens a D-Bus connection to systemd. The connection outlives ctx, because it may be
// needed to roll back a restart after ctx is canceled.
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
func (u *Unit) properties(ctx context.Context) (properties map[string]any, err error) {
	err = query(ctx, u.bus, func(bus *dbus.Conn) (err error) {
		properties, err = bus.GetAllPropertiesContext(ctx, u.name)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("unit %s: %w", u.name, err)
	}
	return properties, nil
}

// readProperty reads one property of the interface org.freedesktop.systemd1.Unit.
func readProperty[T any](ctx context.Context, u *Unit, name string) (value T, err error) {
	var property *dbus.Property
	err = query(ctx, u.bus, func(bus *dbus.Conn) (err error) {
		property, err = bus.GetUnitPropertyContext(ctx, u.name, name)
		return err
	})
	if err != nil {
		return value, fmt.Errorf("unit %s: %w", u.name, err)
	}
	value, _ = property.Value.Value().(T)
	return value, nil
}

func (u *Unit) activeState(ctx context.Context) (string, error) {
	return readProperty[string](ctx, u, "ActiveState")
}

// jobID returns the job ID in a unit's Job property, or 0 if the unit has no job.
func jobID(property any) uint32 {
	var id uint32
	if job, _ := property.([]any); len(job) > 0 {
		id, _ = job[0].(uint32)
	}
	return id
}

// State holds properties of a unit, as reported by systemd (org.freedesktop.systemd1(5)).
type State struct {
	Name     string
	Load     string    // LoadState, such as "loaded", "not-found" or "masked"
	Enabled  bool      // whether the unit is started at boot
	Active   string    // ActiveState, such as "active" or "failed"
	Sub      string    // SubState; "auto-restart" while it waits for its next start
	Result   string    // result of the last run
	Restarts uint32    // automatic restarts since the last manual start
	Since    time.Time // when the unit became active
	Stale    bool      // NeedDaemonReload: the unit files changed since systemd read them
	Delayed  bool      // see [IsDelayed]
	Writable []string  // the paths in ReadWritePaths=
	PID      uint32    // PID of the main process, or 0

	Environment []string  // NAME=VALUE pairs from Environment=, which apply to the next start
	Changed     time.Time // time of the last state change, adjusted to the current wall clock

	User, WorkingDirectory string // of a service; empty for the default

	LastTrigger, NextTrigger time.Time // of a calendar timer; zero if there is none
}

// IsTurnedOn reports whether the unit is active, or starts at the next boot.
func (s State) IsTurnedOn() bool { return s.Enabled || s.Active == "active" }

// ActiveUnits returns those of the named units that are active or activating. It returns an empty
// list if systemd is not running.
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
		Delayed: isDelayed(p), User: propertyValue[string](p, "User"), WorkingDirectory: propertyValue[string](p, "WorkingDirectory"),
		LastTrigger: timestamp(p, "LastTriggerUSec"), NextTrigger: timestamp(p, "NextElapseUSecRealtime"),
	}
}

// stateChangeTime returns when the unit's state last changed, corrected if the wall clock has been
// set forward since.
func stateChangeTime(p map[string]any) time.Time {
	recorded := timestamp(p, "StateChangeTimestamp")
	corrected := time.Now().Add(time.Duration(monotonicTimestamp(p["StateChangeTimestampMonotonic"]) - Now()))
	if !recorded.IsZero() && corrected.After(recorded) {
		return corrected
	}
	return recorded
}

// timestamp returns a wall-clock timestamp property, or the zero time if the event never happened.
func timestamp(p map[string]any, name string) time.Time {
	if usec := propertyValue[uint64](p, name); usec > 0 {
		return time.UnixMicro(int64(usec))
	}
	return time.Time{}
}

// monotonicTimestamp converts a CLOCK_MONOTONIC property in microseconds.
func monotonicTimestamp(property any) MonotonicTime { return MonotonicTime(usecToDuration(property)) }

func isEnabled(p map[string]any) bool {
	return strings.HasPrefix(propertyValue[string](p, "UnitFileState"), "enabled") || len(propertyValue[[]string](p, "WantedBy")) > 0 || len(propertyValue[[]string](p, "RequiredBy")) > 0
}

// propertyPaths returns the paths in a property that is a list of paths, or a list of structs whose
// first field is a path.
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

// DaemonReload makes systemd rerun its generators and reread its units, like systemctl
// daemon-reload. It does nothing if systemd is not running.
func DaemonReload(ctx context.Context) error { return Enable(ctx, nil) }

// Enable enables units to start at boot and reloads systemd, like systemctl enable.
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
			return errhint.Errorf(`run "systemctl daemon-reload" to see the cause`, "systemd: %w", err)
		}
		return nil
	})
}

// BeginRestart queues a restart job and returns without waiting, like systemctl restart --no-block.
// A process that restarts its own unit is terminated by that job.
func BeginRestart(ctx context.Context, name string, guard Guard) error {
	return withBus(ctx, func(bus *dbus.Conn) error {
		if err := prepareStart(ctx, guard, &Unit{name: name, bus: bus}); err != nil {
			return err
		}
		_, err := bus.RestartUnitContext(ctx, name, "replace", nil)
		return err
	})
}
