// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"fmt"
	"math"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"

	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	// patience is the time for a start without a unit, and the minimum with one: TimeoutStartSec=
	// does not cover the time until a service listens, unless the service notifies systemd.
	patience     = 55 * time.Second
	endless      = 30 * time.Minute      // replaces a timeout of "infinity"
	oneshot      = 5 * time.Minute       // replaces it for Type=oneshot, where infinity is the default
	jobSlack     = 15 * time.Second      // is added to a unit's timeouts, for systemd to begin and to answer
	betweenLooks = 50 * time.Millisecond // at a job
)

// jobTime returns how long a unit allows itself to stop and to start.
func jobTime(properties map[string]any) time.Duration {
	return timeOf(properties["TimeoutStopUSec"]) + timeOf(properties["TimeoutStartUSec"]) + jobSlack
}

// timeOf reads microseconds, of which the highest number is infinity.
func timeOf(property any) time.Duration {
	microseconds, _ := property.(uint64)
	if microseconds > math.MaxInt64/uint64(time.Microsecond) {
		return endless
	}
	return time.Duration(microseconds) * time.Microsecond
}

// jobMode returns the mode for a new job. Services are ordered after the agent: while the agent has
// a job itself, they would wait for each other, so the new job ignores the order.
func jobMode(ctx context.Context, bus *dbus.Conn) string {
	if job, err := property[any](ctx, &Unit{name: unitfile.Agent, bus: bus}, "Job"); err == nil && jobOf(job) != 0 {
		return "ignore-dependencies"
	}
	return "replace"
}

// awaitJob waits until the unit has no job, and returns its properties. The wait is limited, since
// the job may be waiting for us.
func (u *Unit) awaitJob(ctx context.Context) (map[string]any, error) {
	properties, err := u.properties(ctx)
	ctx, cancel := context.WithTimeout(ctx, jobTime(properties))
	defer cancel()
	defer Tell(ctx, u)()
	for job := properties["Job"]; err == nil; job, err = property[any](ctx, u, "Job") {
		if jobOf(job) == 0 {
			return u.properties(ctx)
		}
		if !sleep(ctx, betweenLooks) {
			return nil, fmt.Errorf("unit %s has not started yet: %w", u.name, ctx.Err())
		}
	}
	return nil, err
}

// job runs a job and waits for its end. Canceling ctx ends the wait, but its deadline does not:
// systemd decides when a stop or a start takes too long.
func (u *Unit) job(ctx context.Context, verb string, begin func(ctx context.Context, name, mode string, done chan<- string) (int, error)) error {
	properties, err := u.properties(ctx)
	if err != nil {
		return err
	}
	done, began := make(chan string, 1), Now()
	if _, err := begin(ctx, u.name, jobMode(ctx, u.bus), done); err != nil {
		return fmt.Errorf("%s %s: %w", verb, u.name, err)
	}
	ctx, release := withoutDeadline(ctx)
	defer release()
	defer Tell(ctx, u)()
	result, err := u.await(ctx, jobTime(properties), done)
	if err != nil {
		return errhint.Errorf("systemctl list-jobs; "+termsafe.Command("journalctl", "-u", u.name), "%s %s: %w", verb, u.name, err)
	}
	if result != "done" {
		return errhint.Errorf(termsafe.Command("journalctl", "-u", u.name), "%s %s: %w", verb, u.name, u.explain(ctx, result, began))
	}
	return nil
}

// ErrCanceled means that another job for the unit, usually a stop, replaced ours.
var ErrCanceled = errors.New("job canceled by another one")

// explain says what is wrong with a job that was not done, as far as systemd knows.
func (u *Unit) explain(ctx context.Context, result string, began Moment) error {
	switch result {
	case "canceled":
		return ErrCanceled
	case "dependency":
		return errors.New("job failed: a unit that it requires did not start")
	}
	properties, err := u.properties(ctx)
	if command := failedSince(properties, began); err == nil && command != "" {
		return fmt.Errorf("job %s: %s", result, command)
	}
	return fmt.Errorf("job %s", result)
}

// await waits for the result of a job. It waits beyond the usual time while the unit still stops or
// starts: it may have several commands, or extend its timeout.
func (u *Unit) await(ctx context.Context, usual time.Duration, done <-chan string) (string, error) {
	for _, limit := range []time.Duration{usual, max(0, endless-usual)} {
		select {
		case result := <-done:
			return result, nil
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(limit):
		}
		if state, err := u.active(ctx); err != nil || state != "activating" && state != "deactivating" {
			return "", errors.Join(fmt.Errorf("systemd has not finished the job after %s, and the unit is %s", limit, state), err)
		}
	}
	return "", fmt.Errorf("systemd has not finished the job after %s", max(usual, endless))
}

// withoutDeadline returns a context that is canceled when ctx is, but has no deadline.
func withoutDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	lasting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	release := context.AfterFunc(ctx, func() {
		if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			cancel()
		}
	})
	return lasting, func() { release(); cancel() }
}

// failedSince names the command of a unit that failed last since a moment, and how it ended. It
// returns "" if none failed.
func failedSince(properties map[string]any, since Moment) (command string) {
	const exited = 1 // CLD_EXITED of waitid(2); higher codes are signals
	for _, setting := range []string{"ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost", "ExecReload"} {
		for _, run := range of[[][]any](properties, setting) { // a(sasbttttuii) in org.freedesktop.systemd1(5)
			if len(run) < 10 {
				continue
			}
			program, ignored, ended := run[0], run[2] == true, momentOf(run[6])
			code, _ := run[8].(int32)
			status, _ := run[9].(int32)
			switch {
			case ignored || ended < since:
			case code == exited && status != 0:
				command, since = fmt.Sprintf("%s=%s: exit status %d", setting, program, status), ended
			case code > exited:
				command, since = fmt.Sprintf("%s=%s: signal: %v", setting, program, syscall.Signal(status)), ended
			}
		}
	}
	return command
}
