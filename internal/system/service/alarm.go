// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

// AlarmCommand is a command that notifies the operator of an alarm. Like a reload command, it runs
// as root, without a shell, and outside of omen-agent's environment and sandbox. Unlike a reload
// command, it is killed if it runs longer than Patience.
type AlarmCommand struct {
	Words    []string // argv; Words[0] must be an absolute path
	Env      []string // NAME=value pairs to add to the default environment
	Patience time.Duration
}

// Check returns an error unless the command starts with the absolute path of an executable file.
func (c AlarmCommand) Check() error { return checkProgram("command", c.Words) }

// Run runs the command and waits for it to exit. Background processes that the command started keep
// running, because they may be delivering mail. If ctx is done first, Run returns without waiting.
func (c AlarmCommand) Run(ctx context.Context, root string) error {
	// The path is random because "omen-agent doctor" may run the same command concurrently.
	f := runFile(runPath(root, "alarm", []string{rand.Text()}))
	if err := c.Check(); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(string(f)), 0o711); err != nil {
		return err
	}
	log, err := os.OpenFile(f.logPath(), os.O_CREATE|os.O_EXCL|os.O_RDWR|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	defer func() { _ = os.Remove(f.logPath()) }()
	run := c.runChild
	if hasSystemd(root) {
		run = c.runUnit
	}
	if err := run(ctx, log); err != nil {
		return fmt.Errorf("%s: %w", c.Words[0], termsafe.WithLines(err, f.outputTail()))
	}
	return nil
}

// runChild runs the command as a child process, on hosts without systemd.
func (c AlarmCommand) runChild(ctx context.Context, log *os.File) error {
	command := detachedCommand(c.Words, rootAccount(), log)
	command.Env = append(command.Env, c.Env...)
	if err := command.Start(); err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() { done <- command.Wait() }()
	return c.await(ctx, log, func() { _ = unix.Kill(-command.Process.Pid, unix.SIGKILL) }, func() (bool, error) {
		select {
		case err := <-done:
			return true, err
		default:
			return false, nil
		}
	})
}

func (c AlarmCommand) runUnit(ctx context.Context, log *os.File) error {
	detachedCtx := context.WithoutCancel(ctx)
	return withBus(detachedCtx, func(bus *dbus.Conn) error {
		unit := newTransientUnit(bus, "omen-agent-alarm-", ".service")
		busCtx, cancel := context.WithTimeout(detachedCtx, 2*busTimeout+c.Patience)
		defer cancel()
		if _, err := bus.StartTransientUnitContext(busCtx, unit.name, jobMode(busCtx, bus), c.unitProperties(log), nil); err != nil {
			return err
		}
		defer unit.resetFailed(busCtx)
		kill := func() {
			_ = bus.KillUnitWithTarget(busCtx, unit.name, dbus.All, int32(syscall.SIGKILL))
			unit.discard(busCtx)
		}
		return c.await(ctx, log, kill, func() (bool, error) { return unitResult(busCtx, unit.name) })
	})
}

// unitProperties returns the properties of the command's transient unit. They are those of a reload
// command, plus a timeout that applies if omen-agent exits first.
func (c AlarmCommand) unitProperties(log *os.File) []dbus.Property {
	overrides := []dbus.Property{
		dbus.PropDescription("Alarm of " + unitfile.Agent + ": " + c.Words[0]),
		newProperty("Environment", append(commandEnv(rootAccount()), c.Env...)),
		newProperty("TimeoutStartUSec", uint64((c.Patience + busTimeout).Microseconds())), //nolint:gosec // the duration is positive
	}
	return append(slices.DeleteFunc(reloadUnitProperties(c.Words, nil, log.Fd()), func(p dbus.Property) bool {
		return slices.ContainsFunc(overrides, func(o dbus.Property) bool { return o.Name == p.Name })
	}), overrides...)
}

// await polls state until the command has exited. It calls kill if the command exceeds its timeout.
func (c AlarmCommand) await(ctx context.Context, log *os.File, kill func(), state func() (ended bool, err error)) error {
	began := time.Now()
	for pause := time.Millisecond; ; pause = min(2*pause, time.Second/4) {
		if ended, err := state(); ended || err != nil {
			return err
		}
		if info, err := log.Stat(); err == nil && info.Size() > maxLogSize {
			_ = log.Truncate(0) // the log is on a tmpfs, and only its tail is reported
		}
		if time.Since(began) > c.Patience {
			kill()
			return fmt.Errorf("killed after %s", c.Patience)
		}
		if !sleep.For(ctx, pause) {
			return ctx.Err()
		}
	}
}
