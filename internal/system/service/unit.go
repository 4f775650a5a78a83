// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

// Unit is a [Controller] for a systemd service.
type Unit struct {
	name              string
	bus               *dbus.Conn
	account           account.Account
	dynamic           bool // whether the unit sets DynamicUser=
	env               []string
	programs          []string
	spec              Spec // from which Find chose the unit, or zero
	stateSaved        bool
	shouldRun         bool    // whether the unit was running or activating before the first restart
	wasActivating     bool    // whether the unit was activating before the first restart
	runningDependents []*Unit // running units that systemd stops if this unit fails to start
}

// Name returns the unit's name.
func (u *Unit) Name() string { return u.name }

// Account returns the user of the service.
func (u *Unit) Account() account.Account { return u.account }

// Environment returns the variables in the unit's Environment=, and the variable names in its
// EnvironmentFile=. Of the values in that file, it returns only Keylime's addresses and ports.
func (u *Unit) Environment() []string { return u.env }

// Executables returns the programs in the unit's ExecStart=.
func (u *Unit) Executables() []string { return u.programs }

// Close closes the D-Bus connection.
func (u *Unit) Close() { u.bus.Close() }

// Reload makes the service reread its files, with the configured command or else with a reload job.
// It restarts the unit instead if the unit is not running, cannot reload, or belongs to Keylime.
func (u *Unit) Reload(ctx context.Context, reload Reload) error {
	if err := reload.check(u.name); err != nil {
		return err
	}
	if reload.Signal != "" {
		return errhint.Errorf("add ExecReload= to the unit, or set reload to a command", "unit %s: signal needs a PID file, and cannot be used with a unit", u.name)
	}
	properties, err := u.properties(ctx)
	if err != nil {
		return err
	}
	if err := u.saveInitialState(ctx); err != nil {
		return err
	}
	if !canReload(properties, reload) || isKeylime(u.name) {
		return u.restart(ctx)
	}
	if !sleep.For(ctx, reloadDelay(properties)) {
		return context.Cause(ctx)
	}
	if !reload.IsZero() {
		return reload.run(ctx, "/")
	}
	return wrapReloadError(u.runJob(ctx, "reload", u.bus.ReloadUnitContext))
}

// reloadDelay returns how long to wait before reloading a freshly started unit. systemd considers
// Type=simple and Type=exec services started immediately, but a reload signal kills them until they
// have installed their signal handlers.
func reloadDelay(properties map[string]any) time.Duration {
	const settleTime = 2 * time.Second
	if kind := properties["Type"]; kind != "simple" && kind != "exec" {
		return 0
	}
	return settleTime - time.Duration(Now()-monotonicTimestamp(properties["ExecMainStartTimestampMonotonic"]))
}

// Restart runs a restart job and waits for it to finish.
func (u *Unit) Restart(ctx context.Context) error {
	if err := u.saveInitialState(ctx); err != nil {
		return err
	}
	return u.restart(ctx)
}

// saveInitialState records whether the unit and its dependents were running before the first
// Restart or Reload, for use by Restore.
func (u *Unit) saveInitialState(ctx context.Context) error {
	state, err := u.activeState(ctx)
	if err == nil && !u.stateSaved {
		// "activating" usually means that the unit is waiting for its RestartSec=.
		u.wasActivating = state == "activating"
		u.stateSaved = true
		u.shouldRun = isActiveState(state) || u.wasActivating
		u.runningDependents, err = u.findDependents(ctx)
	}
	return err
}

// findDependents returns the running units that directly or indirectly require this unit or are
// bound to it.
func (u *Unit) findDependents(ctx context.Context) ([]*Unit, error) {
	units := []*Unit{u}
	for i := 0; i < len(units); i++ {
		properties, err := units[i].properties(ctx)
		if err != nil {
			return nil, err
		}
		for _, name := range slices.Concat(propertyValue[[]string](properties, "RequiredBy"), propertyValue[[]string](properties, "BoundBy")) {
			dependent := &Unit{name: name, bus: u.bus, spec: Spec{Guard: u.spec.Guard}}
			if slices.ContainsFunc(units, func(seen *Unit) bool { return seen.name == name }) || dependent.Alive(ctx) != nil {
				continue
			}
			units = append(units, dependent)
		}
	}
	return units[1:], nil
}

// startDependents starts the units that systemd stopped together with this one.
func (u *Unit) startDependents(ctx context.Context) error {
	var errs []error
	for _, dependent := range u.runningDependents {
		if dependent.Alive(ctx) != nil {
			errs = append(errs, dependent.runJob(ctx, "start", u.bus.StartUnitContext))
		}
	}
	return errors.Join(errs...)
}

// restart resets the unit's start limit and runs a restart job. Without the reset, a unit at its
// start limit would stop but not start again.
func (u *Unit) restart(ctx context.Context) error {
	u.awaitDelay(ctx)
	if err := prepareStart(ctx, u.spec.Guard, u); err != nil {
		return err
	}
	u.resetFailed(ctx)
	return u.runJob(ctx, "restart", u.bus.RestartUnitContext)
}

// Restore restarts the unit if it was running or activating before the first Restart, and stops it
// otherwise.
func (u *Unit) Restore(ctx context.Context) error {
	if !u.stateSaved {
		return nil
	}
	if !u.shouldRun {
		return u.Stop(ctx)
	}
	restartErr := u.restart(ctx)
	if restartErr == nil {
		return u.startDependents(ctx)
	}
	if !u.wasActivating {
		return restartErr
	}
	// The unit was already failing to start before the change. It counts as restored if it is again
	// waiting for systemd's next attempt.
	if state, err := u.activeState(ctx); err != nil || state != "activating" {
		return errors.Join(restartErr, err)
	}
	return nil
}

// Stop runs a stop job and waits for it to finish.
func (u *Unit) Stop(ctx context.Context) error {
	return u.runJob(ctx, "stop", u.bus.StopUnitContext)
}

// Alive returns an error unless the unit's ActiveState shows that it is running. A unit that is
// waiting for its RestartSec= is not running.
func (u *Unit) Alive(ctx context.Context) error {
	state, err := u.activeState(ctx)
	if err != nil || isActiveState(state) {
		return err
	}
	return errhint.Errorf(termsafe.Command("journalctl", "-u", u.name), "%s: %w: %s", u.name, ErrNotRunning, state)
}

// Since returns when the unit's main process was started, according to the wall clock at that time.
func (u *Unit) Since(ctx context.Context) (time.Time, error) {
	if err := u.Alive(ctx); err != nil {
		return time.Time{}, err
	}
	properties, err := u.properties(ctx)
	started := propertyValue[uint64](properties, "ExecMainStartTimestamp")
	if err == nil && started == 0 {
		err = fmt.Errorf("unit %s has no start time", u.name)
	}
	return time.UnixMicro(int64(started)), err
}

// Started waits until the unit has no job, and reports whether its main process was started after
// the given time. At boot, units that are ordered after omen-agent have such a job.
func (u *Unit) Started(ctx context.Context, after MonotonicTime) (bool, error) {
	u.awaitDelay(ctx)
	properties, err := u.awaitJob(ctx)
	if err != nil || !isActiveState(properties["ActiveState"]) || monotonicTimestamp(properties["ExecMainStartTimestampMonotonic"]) <= after {
		return false, err
	}
	// The unit was started on purpose, so Restore must keep it running.
	u.stateSaved = true
	u.shouldRun = true
	return true, nil
}

// Status returns the unit's status, taking a pending job into account.
func (u *Unit) Status(ctx context.Context) (Status, error) {
	for {
		properties, err := u.properties(ctx)
		if err != nil {
			return Status{}, err
		}
		job := jobID(properties["Job"])
		if job == 0 {
			return unitStatus(properties, ""), nil
		}
		var jobs []dbus.JobStatus
		err = query(ctx, u.bus, func(bus *dbus.Conn) (err error) {
			jobs, err = bus.ListJobsContext(ctx)
			return err
		})
		if err != nil {
			return Status{}, fmt.Errorf("list systemd jobs: %w", err)
		}
		// Use the job's type if the job is still listed. Otherwise the job has finished and the
		// properties are stale, so the loop reads them again.
		if i := slices.IndexFunc(jobs, func(j dbus.JobStatus) bool { return j.Id == job }); i >= 0 {
			return unitStatus(properties, jobs[i].JobType), nil
		}
	}
}

// unitStatus derives a Status from a unit's properties and the type of its pending job, which is ""
// if there is no job.
func unitStatus(properties map[string]any, job string) Status {
	status := Status{Activity: Stopped, Enabled: isEnabled(properties)}
	state := properties["ActiveState"]
	switch {
	case job == "stop":
	case isActiveState(state):
		status.Activity = Running
	case state == "activating", job == "start", job == "restart", isDelayed(properties):
		status.Activity = Starting
	case state == "failed":
		status.Activity = Failed
	}
	return status
}
