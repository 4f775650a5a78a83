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
	// minStartTimeout is the time for a start without a unit, and the minimum with one: TimeoutStartSec=
	// does not cover the time until a service listens, unless the service notifies systemd.
	minStartTimeout    = 55 * time.Second
	infiniteTimeoutCap = 30 * time.Minute      // replaces a timeout of "infinity"
	oneshotTimeout     = 5 * time.Minute       // replaces it for Type=oneshot, where infinity is the default
	jobSlack           = 15 * time.Second      // is added to a unit's timeouts, for systemd to begin and to answer
	jobPollInterval    = 50 * time.Millisecond // at a job
)

// jobTimeout returns how long a unit allows itself to stop and to start.
func jobTimeout(properties map[string]any) time.Duration {
	return usecToDuration(properties["TimeoutStopUSec"]) + usecToDuration(properties["TimeoutStartUSec"]) + jobSlack
}

// usecToDuration reads microseconds, of which the highest number is infinity.
func usecToDuration(property any) time.Duration {
	microseconds, _ := property.(uint64)
	if microseconds > math.MaxInt64/uint64(time.Microsecond) {
		return infiniteTimeoutCap
	}
	return time.Duration(microseconds) * time.Microsecond
}

// jobMode returns the mode for a new job. Services are ordered after the agent: while the agent has
// a job itself, they would wait for each other, so the new job ignores the order.
func jobMode(ctx context.Context, bus *dbus.Conn) string {
	if job, err := readProperty[any](ctx, &Unit{name: unitfile.Agent, bus: bus}, "Job"); err == nil && jobID(job) != 0 {
		return "ignore-dependencies"
	}
	return "replace"
}

// awaitJob waits until the unit has no job, and returns its properties. The wait is limited, since
// the job may be waiting for us.
func (u *Unit) awaitJob(ctx context.Context) (map[string]any, error) {
	properties, err := u.properties(ctx)
	ctx, cancel := context.WithTimeout(ctx, jobTimeout(properties))
	defer cancel()
	defer Tell(ctx, u)()
	for job := properties["Job"]; err == nil; job, err = readProperty[any](ctx, u, "Job") {
		if jobID(job) == 0 {
			return u.properties(ctx)
		}
		if !sleep(ctx, jobPollInterval) {
			return nil, fmt.Errorf("unit %s has not started yet: %w", u.name, ctx.Err())
		}
	}
	return nil, err
}

// runJob runs a job and waits for its end. Canceling ctx ends the wait, but its deadline does not:
// systemd decides when a stop or a start takes too long.
func (u *Unit) runJob(ctx context.Context, verb string, begin func(ctx context.Context, name, mode string, done chan<- string) (int, error)) error {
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
	result, err := u.awaitResult(ctx, jobTimeout(properties), done)
	if err != nil {
		return errhint.Errorf("systemctl list-jobs; "+termsafe.Command("journalctl", "-u", u.name), "%s %s: %w", verb, u.name, err)
	}
	if result != "done" {
		return errhint.Errorf(termsafe.Command("journalctl", "-u", u.name), "%s %s: %w", verb, u.name, u.jobError(ctx, result, began))
	}
	return nil
}

// ErrCanceled means that another job for the unit, usually a stop, replaced ours.
var ErrCanceled = errors.New("job canceled by another one")

// jobError says what is wrong with a job that was not done, as far as systemd knows.
func (u *Unit) jobError(ctx context.Context, result string, began Moment) error {
	switch result {
	case "canceled":
		return ErrCanceled
	case "dependency":
		return errors.New("job failed: a unit that it requires did not start")
	}
	properties, err := u.properties(ctx)
	if command := lastFailedCommand(properties, began); err == nil && command != "" {
		return fmt.Errorf("job %s: %s", result, command)
	}
	return fmt.Errorf("job %s", result)
}

// awaitResult waits for the result of a job. It waits beyond the usual time while the unit still stops or
// starts: it may have several commands, or extend its timeout.
func (u *Unit) awaitResult(ctx context.Context, timeout time.Duration, done <-chan string) (string, error) {
	for _, limit := range []time.Duration{timeout, max(0, infiniteTimeoutCap-timeout)} {
		select {
		case result := <-done:
			return result, nil
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(limit):
		}
		if state, err := u.activeState(ctx); err != nil || state != "activating" && state != "deactivating" {
			return "", errors.Join(fmt.Errorf("systemd has not finished the job after %s, and the unit is %s", limit, state), err)
		}
	}
	return "", fmt.Errorf("systemd has not finished the job after %s", max(timeout, infiniteTimeoutCap))
}

// withoutDeadline returns a context that is canceled when ctx is, but has no deadline.
func withoutDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	detachedCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			cancel()
		}
	})
	return detachedCtx, func() { stop(); cancel() }
}

// lastFailedCommand names the command of a unit that failed last since a moment, and how it ended. It
// returns "" if none failed.
func lastFailedCommand(properties map[string]any, since Moment) (command string) {
	const exited = 1 // CLD_EXITED of waitid(2); higher codes are signals
	for _, setting := range []string{"ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost", "ExecReload"} {
		for _, entry := range propertyValue[[][]any](properties, setting) { // a(sasbttttuii) in org.freedesktop.systemd1(5)
			if len(entry) < 10 {
				continue
			}
			program, ignored, exitTime := entry[0], entry[2] == true, monotonicTimestamp(entry[6])
			code, _ := entry[8].(int32)
			status, _ := entry[9].(int32)
			switch {
			case ignored || exitTime < since:
			case code == exited && status != 0:
				command, since = fmt.Sprintf("%s=%s: exit status %d", setting, program, status), exitTime
			case code > exited:
				command, since = fmt.Sprintf("%s=%s: signal: %v", setting, program, syscall.Signal(status)), exitTime
			}
		}
	}
	return command
}
