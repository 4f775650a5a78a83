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
	name     string
	bus      *dbus.Conn
	account  account.Account
	dynamic  bool // systemd makes that user
	env      []string
	programs []string
	first    bool
	wanted   bool    // it ran, or systemd was about to start it
	waited   bool    // it was about to be started
	with     []*Unit // that ran, and that systemd stops where this one does not start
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
func (u *Unit) Reload(ctx context.Context, how Reload) error {
	if err := how.check(u.name); err != nil {
		return err
	}
	if how.Signal != "" {
		return errhint.Errorf("give the unit an ExecReload=, or name a command", "unit %s: a signal needs a pid file, and is not for a unit", u.name)
	}
	properties, err := u.properties(ctx)
	if err != nil {
		return err
	}
	if err := u.note(ctx); err != nil {
		return err
	}
	switch {
	case !canReload(properties, how) || isKeylime(u.name):
		return u.restart(ctx)
	case !sleep(ctx, untilSettled(properties)):
		return context.Cause(ctx)
	case !how.IsZero():
		return how.run(ctx, "/")
	}
	return reloadFailed(u.job(ctx, "reload", u.bus.ReloadUnitContext))
}

// untilSettled returns how long a reload has to wait. systemd takes some types of services for
// started as soon as they are forked, and a signal ends them until they have set up their handlers.
func untilSettled(properties map[string]any) time.Duration {
	const settled = 2 * time.Second
	if kind := properties["Type"]; kind != "simple" && kind != "exec" {
		return 0
	}
	return settled - time.Duration(Now()-momentOf(properties["ExecMainStartTimestampMonotonic"]))
}

// Restart runs a restart job and waits for its end.
func (u *Unit) Restart(ctx context.Context) error {
	if err := u.note(ctx); err != nil {
		return err
	}
	return u.restart(ctx)
}

// note remembers what ran before the first Restart or Reload.
func (u *Unit) note(ctx context.Context) error {
	state, err := u.active(ctx)
	if err == nil && !u.first {
		// "activating" is most of all a unit that waits for its RestartSec.
		u.waited, u.first = state == "activating", true
		u.wanted = running(state) || u.waited
		u.with, err = u.dependents(ctx)
	}
	return err
}

// dependents are the running units that require this one, and those that require them.
func (u *Unit) dependents(ctx context.Context) ([]*Unit, error) {
	all := []*Unit{u}
	for at := 0; at < len(all); at++ {
		properties, err := all[at].properties(ctx)
		if err != nil {
			return nil, err
		}
		for _, name := range slices.Concat(of[[]string](properties, "RequiredBy"), of[[]string](properties, "BoundBy")) {
			other := &Unit{name: name, bus: u.bus}
			if slices.ContainsFunc(all, func(known *Unit) bool { return known.name == name }) || other.Alive(ctx) != nil {
				continue
			}
			all = append(all, other)
		}
	}
	return all[1:], nil
}

// startDependents starts the units that systemd stopped together with this one.
func (u *Unit) startDependents(ctx context.Context) error {
	var errs []error
	for _, other := range u.with {
		if other.Alive(ctx) != nil {
			errs = append(errs, other.job(ctx, "start", u.bus.StartUnitContext))
		}
	}
	return errors.Join(errs...)
}

// restart first resets the unit's start limit: at that limit it would stop and not start.
func (u *Unit) restart(ctx context.Context) error {
	u.forget(ctx)
	return u.job(ctx, "restart", u.bus.RestartUnitContext)
}

// Restore restarts a unit that ran, or was about to, before the first Restart, or stops it.
func (u *Unit) Restore(ctx context.Context) error {
	if !u.first {
		return nil
	}
	if !u.wanted {
		return u.Stop(ctx)
	}
	failed := u.restart(ctx)
	if failed == nil {
		return u.startDependents(ctx)
	}
	if !u.waited {
		return failed
	}
	// One that could not start before us either waits for its next start again.
	if state, err := u.active(ctx); err != nil || state != "activating" {
		return errors.Join(failed, err)
	}
	return nil
}

// Stop leaves the unit stopped, whatever it was before.
func (u *Unit) Stop(ctx context.Context) error {
	return u.job(ctx, "stop", u.bus.StopUnitContext)
}

// Alive looks at ActiveState. A unit that waits for its RestartSec= does not run.
func (u *Unit) Alive(ctx context.Context) error {
	state, err := u.active(ctx)
	if err != nil || running(state) {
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
	started := of[uint64](properties, "ExecMainStartTimestamp")
	if err == nil && started == 0 {
		err = fmt.Errorf("unit %s: no time of its start", u.name)
	}
	return time.UnixMicro(int64(started)), err
}

// Started waits while systemd has a job for the unit, as it has at boot for what starts
// after us, and then looks when the main process was started.
func (u *Unit) Started(ctx context.Context, after Moment) (bool, error) {
	properties, err := u.awaitJob(ctx)
	if err != nil || !running(properties["ActiveState"]) || momentOf(properties["ExecMainStartTimestampMonotonic"]) <= after {
		return false, err
	}
	u.first, u.wanted = true, true // it was started on purpose
	return true, nil
}

// Status asks systemd for the unit, and for the job that it may have.
func (u *Unit) Status(ctx context.Context) (Status, error) {
	for {
		properties, err := u.properties(ctx)
		if err != nil {
			return Status{}, err
		}
		job := jobOf(properties["Job"])
		if job == 0 {
			return statusOf(properties, ""), nil
		}
		jobs, err := u.bus.ListJobsContext(ctx)
		if err != nil {
			return Status{}, fmt.Errorf("jobs of systemd: %w", err)
		}
		// One that is not among them has ended since, and the unit is another by now.
		if at := slices.IndexFunc(jobs, func(j dbus.JobStatus) bool { return j.Id == job }); at >= 0 {
			return statusOf(properties, jobs[at].JobType), nil
		}
	}
}

// statusOf reads the properties of a unit that has a job of this type, "" for none.
func statusOf(properties map[string]any, job string) Status {
	status, state := Status{Activity: Stopped, Enabled: enabled(properties)}, properties["ActiveState"]
	switch {
	case job == "stop":
	case running(state):
		status.Activity = Running
	case state == "activating", job == "start", job == "restart":
		status.Activity = Starting
	case state == "failed":
		status.Activity = Failed
	}
	return status
}
