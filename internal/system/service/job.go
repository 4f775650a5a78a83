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

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	// minStartTimeout is the start timeout of a service without a unit, and the minimum for a
	// service with a unit. TimeoutStartSec= does not cover the time until a service listens, unless
	// the service notifies systemd.
	minStartTimeout    = 55 * time.Second
	infiniteTimeoutCap = 30 * time.Minute // used in place of a unit's timeout of "infinity"
	oneshotTimeout     = 5 * time.Minute  // used in place of Type=oneshot's default timeout, "infinity"
	jobSlack           = 15 * time.Second // added to a unit's timeouts, for systemd's own delays
	jobPollInterval    = 50 * time.Millisecond
)

// jobTimeout returns how long a restart job may take: the unit's stop and start timeouts, plus
// slack.
func jobTimeout(properties map[string]any) time.Duration {
	return usecToDuration(properties["TimeoutStopUSec"]) + usecToDuration(properties["TimeoutStartUSec"]) + jobSlack
}

// usecToDuration converts a property in microseconds to a duration. It converts systemd's
// "infinity", the maximum value, to infiniteTimeoutCap.
func usecToDuration(property any) time.Duration {
	microseconds, _ := property.(uint64)
	if microseconds > math.MaxInt64/uint64(time.Microsecond) {
		return infiniteTimeoutCap
	}
	return time.Duration(microseconds) * time.Microsecond
}

// jobMode returns the systemd job mode for a new job. It returns "ignore-dependencies" while
// omen-agent's own unit has a job. Services are ordered after that unit, so the two jobs would
// otherwise deadlock.
func jobMode(ctx context.Context, bus *dbus.Conn) string {
	if job, err := readProperty[any](ctx, &Unit{name: unitfile.Agent, bus: bus}, "Job"); err == nil && jobID(job) != 0 {
		return "ignore-dependencies"
	}
	return "replace"
}

// awaitJob waits until the unit has no job, and returns its properties. The wait has a timeout,
// because the job may itself be waiting for omen-agent.
func (u *Unit) awaitJob(ctx context.Context) (map[string]any, error) {
	properties, err := u.properties(ctx)
	ctx, cancel := context.WithTimeout(ctx, jobTimeout(properties))
	defer cancel()
	defer ReportProgress(ctx, u)()
	for job := properties["Job"]; err == nil; job, err = readProperty[any](ctx, u, "Job") {
		if jobID(job) == 0 {
			return u.properties(ctx)
		}
		if !sleep.For(ctx, jobPollInterval) {
			return nil, fmt.Errorf("unit %s has not started yet: %w", u.name, ctx.Err())
		}
	}
	return nil, err
}

// runJob enqueues a systemd job and waits for it to finish. The wait ends if ctx is canceled, but
// ignores the deadline of ctx, because systemd decides when a stop or a start has taken too long.
func (u *Unit) runJob(ctx context.Context, verb string, begin func(ctx context.Context, name, mode string, done chan<- string) (int, error)) error {
	properties, err := u.properties(ctx)
	if err != nil {
		return err
	}
	done := make(chan string, 1)
	began := Now()
	if _, err := begin(ctx, u.name, jobMode(ctx, u.bus), done); err != nil {
		return fmt.Errorf("%s %s: %w", verb, u.name, err)
	}
	ctx, release := withoutDeadline(ctx)
	defer release()
	defer ReportProgress(ctx, u)()
	result, err := u.awaitResult(ctx, jobTimeout(properties), done)
	if err != nil {
		return errhint.Errorf(`run "systemctl list-jobs" to see what systemd is waiting for, and read the unit's log: `+termsafe.Command("journalctl", "-u", u.name), "%s %s: %w", verb, u.name, err)
	}
	if result != "done" {
		return errhint.Errorf(termsafe.Command("journalctl", "-u", u.name), "%s %s: %w", verb, u.name, u.jobError(ctx, result, began))
	}
	return nil
}

// ErrCanceled means that systemd replaced omen-agent's job with another job for the unit, usually a
// stop.
var ErrCanceled = errors.New("job canceled by another job")

// jobError returns the error for a job whose result is not "done", with as much detail as systemd
// provides.
func (u *Unit) jobError(ctx context.Context, result string, began MonotonicTime) error {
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

// awaitResult waits for the result of a job. It keeps waiting after timeout if the unit is still
// stopping or starting, because the unit may have several commands or may have extended its
// timeout.
func (u *Unit) awaitResult(ctx context.Context, timeout time.Duration, done <-chan string) (string, error) {
	for _, limit := range []time.Duration{timeout, max(0, infiniteTimeoutCap-timeout)} {
		select {
		case result := <-done:
			return result, nil
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(limit):
		}
		if state, err := u.activeState(ctx); err != nil || (state != "activating" && state != "deactivating") {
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

// lastFailedCommand describes the unit's most recently failed command and its exit status. It
// returns "" if no command has failed since the given time.
func lastFailedCommand(properties map[string]any, since MonotonicTime) (command string) {
	const cldExited = 1 // CLD_EXITED in waitid(2); higher codes mean a signal
	for _, setting := range []string{"ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost", "ExecReload"} {
		for _, entry := range propertyValue[[][]any](properties, setting) { // D-Bus type a(sasbttttuii), see org.freedesktop.systemd1(5)
			if len(entry) < 10 {
				continue
			}
			program := entry[0]
			ignored := entry[2] == true
			exitTime := monotonicTimestamp(entry[6])
			code, _ := entry[8].(int32)
			status, _ := entry[9].(int32)
			switch {
			case ignored || exitTime < since:
			case code == cldExited && status != 0:
				command = fmt.Sprintf("%s=%s: exit status %d", setting, program, status)
				since = exitTime
			case code > cldExited:
				command = fmt.Sprintf("%s=%s: signal: %v", setting, program, syscall.Signal(status))
				since = exitTime
			}
		}
	}
	return command
}
