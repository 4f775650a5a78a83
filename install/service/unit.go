// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// Unit is a service of systemd. It implements Controller.
type Unit struct {
	name              string
	bus               *dbus.Conn
	account           account.Account
	dynamic           bool // systemd makes that user
	env               []string
	programs          []string
	stateSaved        bool
	shouldRun         bool    // it ran, or systemd was about to start it
	wasActivating     bool    // it was about to be started
	runningDependents []*Unit // that ran, and that systemd stops where this one does not start
}

// Name is the unit's name.
func (u *Unit) Name() string { return u.name }

// Account returns the user of the service.
func (u *Unit) Account() account.Account { return u.account }

// Environment is the unit's Environment=, and the names in its EnvironmentFile=.
func (u *Unit) Environment() []string { return u.env }

// Executables are the programs of ExecStart=.
func (u *Unit) Executables() []string { return u.programs }

// Close ends the connection to the bus.
func (u *Unit) Close() { u.bus.Close() }

// Reload has the service read its files again: by a command, else by a reload job, else by a
// restart. Keylime's are always restarted.
func (u *Unit) Reload(ctx context.Context, reload Reload) error {
	if err := reload.check(u.name); err != nil {
		return err
	}
	if reload.Signal != "" {
		return errhint.Errorf("give the unit an ExecReload=, or name a command", "unit %s: a signal needs a pid file, and is not for a unit", u.name)
	}
	properties, err := u.properties(ctx)
	if err != nil {
		return err
	}
	if err := u.saveInitialState(ctx); err != nil {
		return err
	}
	switch {
	case !canReload(properties, reload) || isKeylime(u.name):
		return u.restart(ctx)
	case !sleep(ctx, reloadDelay(properties)):
		return context.Cause(ctx)
	case !reload.IsZero():
		return reload.run(ctx, "/")
	}
	return wrapReloadError(u.runJob(ctx, "reload", u.bus.ReloadUnitContext))
}

// reloadDelay returns how long a reload has to wait. systemd takes some types of services for
// started as soon as they are forked, and a signal ends them until they have set up their handlers.
func reloadDelay(properties map[string]any) time.Duration {
	const settleTime = 2 * time.Second
	if kind := properties["Type"]; kind != "simple" && kind != "exec" {
		return 0
	}
	return settleTime - time.Duration(Now()-monotonicTimestamp(properties["ExecMainStartTimestampMonotonic"]))
}

// Restart runs a restart job and waits for its end.
func (u *Unit) Restart(ctx context.Context) error {
	if err := u.saveInitialState(ctx); err != nil {
		return err
	}
	return u.restart(ctx)
}

// saveInitialState remembers what ran before the first Restart or Reload.
func (u *Unit) saveInitialState(ctx context.Context) error {
	state, err := u.activeState(ctx)
	if err == nil && !u.stateSaved {
		// "activating" is most of all a unit that waits for its RestartSec.
		u.wasActivating, u.stateSaved = state == "activating", true
		u.shouldRun = isActiveState(state) || u.wasActivating
		u.runningDependents, err = u.findDependents(ctx)
	}
	return err
}

// findDependents are the running units that require this one, and those that require them.
func (u *Unit) findDependents(ctx context.Context) ([]*Unit, error) {
	units := []*Unit{u}
	for i := 0; i < len(units); i++ {
		properties, err := units[i].properties(ctx)
		if err != nil {
			return nil, err
		}
		for _, name := range slices.Concat(propertyValue[[]string](properties, "RequiredBy"), propertyValue[[]string](properties, "BoundBy")) {
			dependent := &Unit{name: name, bus: u.bus}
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

// restart first resets the unit's start limit: at that limit it would stop and not start.
func (u *Unit) restart(ctx context.Context) error {
	u.resetFailed(ctx)
	return u.runJob(ctx, "restart", u.bus.RestartUnitContext)
}

// Restore restarts a unit that ran, or was about to, before the first Restart, or stops it.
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
	// One that could not start before us either waits for its next start again.
	if state, err := u.activeState(ctx); err != nil || state != "activating" {
		return errors.Join(restartErr, err)
	}
	return nil
}

// Stop leaves the unit stopped, whatever it was before.
func (u *Unit) Stop(ctx context.Context) error {
	return u.runJob(ctx, "stop", u.bus.StopUnitContext)
}

// Alive looks at ActiveState. A unit that waits for its RestartSec= does not run.
func (u *Unit) Alive(ctx context.Context) error {
	state, err := u.activeState(ctx)
	if err != nil || isActiveState(state) {
		return err
	}
	return errhint.Errorf(termsafe.Command("journalctl", "-u", u.name), "%s: %w: %s", u.name, ErrNotRunning, state)
}

// Since is when the unit's main process was started, by the clock of that moment.
func (u *Unit) Since(ctx context.Context) (time.Time, error) {
	if err := u.Alive(ctx); err != nil {
		return time.Time{}, err
	}
	properties, err := u.properties(ctx)
	started := propertyValue[uint64](properties, "ExecMainStartTimestamp")
	if err == nil && started == 0 {
		err = fmt.Errorf("unit %s: no time of its start", u.name)
	}
	return time.UnixMicro(int64(started)), err
}

// Started waits while systemd has a job for the unit, as it has at boot for what starts
// after us, and then looks when the main process was started.
func (u *Unit) Started(ctx context.Context, after Moment) (bool, error) {
	properties, err := u.awaitJob(ctx)
	if err != nil || !isActiveState(properties["ActiveState"]) || monotonicTimestamp(properties["ExecMainStartTimestampMonotonic"]) <= after {
		return false, err
	}
	u.stateSaved, u.shouldRun = true, true // it was started on purpose
	return true, nil
}

// Status asks systemd for the unit, and for the job that it may have.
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
		jobs, err := u.bus.ListJobsContext(ctx)
		if err != nil {
			return Status{}, fmt.Errorf("jobs of systemd: %w", err)
		}
		// One that is not among them has ended since, and the unit is another by now.
		if i := slices.IndexFunc(jobs, func(j dbus.JobStatus) bool { return j.Id == job }); i >= 0 {
			return unitStatus(properties, jobs[i].JobType), nil
		}
	}
}

// unitStatus reads the properties of a unit that has a job of this type, "" for none.
func unitStatus(properties map[string]any, job string) Status {
	status, state := Status{Activity: Stopped, Enabled: isEnabled(properties)}, properties["ActiveState"]
	switch {
	case job == "stop":
	case isActiveState(state):
		status.Activity = Running
	case state == "activating", job == "start", job == "restart":
		status.Activity = Starting
	case state == "failed":
		status.Activity = Failed
	}
	return status
}
