// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// busTimeout limits each D-Bus request about a transient unit.
const busTimeout = 10 * time.Second

// newTransientUnit returns a Unit with a random name. The unit is not created in systemd yet.
func newTransientUnit(bus *dbus.Conn, prefix, suffix string) *Unit {
	return &Unit{name: prefix + strings.ToLower(rand.Text()) + suffix, bus: bus}
}

func newProperty(name string, value any) dbus.Property {
	return dbus.Property{Name: name, Value: godbus.MakeVariant(value)}
}

// create creates and starts the unit, and returns the result of that job.
func (u *Unit) create(ctx context.Context, settings ...dbus.Property) string {
	return runShortJob(ctx, func(ctx context.Context, done chan<- string) (int, error) {
		return u.bus.StartTransientUnitContext(ctx, u.name, jobMode(ctx, u.bus), settings, done)
	})
}

// discard removes the unit, if it still exists.
func (u *Unit) discard(ctx context.Context) {
	runShortJob(ctx, func(ctx context.Context, done chan<- string) (int, error) {
		return u.bus.StopUnitContext(ctx, u.name, "replace", done)
	})
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), busTimeout)
	defer cancel()
	u.resetFailed(ctx)
}

// runShortJob runs a job and returns its result, even if ctx is done. The result is "" if systemd
// rejects the job or does not respond in time.
func runShortJob(ctx context.Context, begin func(context.Context, chan<- string) (int, error)) (result string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), busTimeout)
	defer cancel()
	done := make(chan string, 1)
	if _, err := begin(ctx, done); err == nil {
		select {
		case result = <-done:
		case <-ctx.Done():
		}
	}
	return result
}

// resetFailed clears the unit's failed state and start limit, like systemctl reset-failed.
func (u *Unit) resetFailed(ctx context.Context) { _ = u.bus.ResetFailedUnitContext(ctx, u.name) }

// moveToScope moves a started service into its own scope unit, so that it is not killed with the
// timer or login session that ran omen-agent. Unlike a service unit, a scope leaves the user, the
// label and the exit status to omen-agent. Workers that were forked before the move stay in
// omen-agent's cgroup, as does the service if systemd rejects the request.
func moveToScope(ctx context.Context, program string, pid int) {
	ctx, cancel := context.WithTimeout(ctx, busTimeout)
	defer cancel()
	_ = withBus(ctx, func(bus *dbus.Conn) error {
		newTransientUnit(bus, "omen-agent-start-", ".scope").create(ctx,
			dbus.PropDescription("Started by omen-agent: "+program), dbus.PropPids(uint32(pid)),
			newProperty("CollectMode", "inactive-or-failed"))
		return nil
	})
}

// startUnit runs the command as a transient unit, so that it is outside of omen-agent's sandbox and
// is not killed with omen-agent.
func (r Reload) startUnit(ctx context.Context, f runFile, log *os.File) error {
	return withBus(ctx, func(bus *dbus.Conn) error {
		unit := newTransientUnit(bus, "omen-agent-reload-", ".service")
		if err := f.write(runRecord{Began: time.Now(), Unit: unit.name}); err != nil {
			return err
		}
		// Ignore cancellation, because an interrupted request would leave it unknown whether the
		// unit started.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), busTimeout)
		defer cancel()
		_, err := bus.StartTransientUnitContext(ctx, unit.name, jobMode(ctx, bus), reloadUnitProperties(r.Command, r.Env, log.Fd()), nil)
		return err
	})
}

// reloadUnitProperties returns the properties of a reload command's transient unit. The unit has no
// timeout. Processes that the command leaves behind keep running, because one of them may be the
// service.
func reloadUnitProperties(command, env []string, log uintptr) []dbus.Property {
	type execStart struct { // D-Bus type a(sasb), see org.freedesktop.systemd1(5)
		Path          string
		Words         []string
		IgnoreFailure bool
	}
	return []dbus.Property{
		dbus.PropDescription("Reload for " + unitfile.Agent + ": " + command[0]),
		dbus.PropType("oneshot"),
		newProperty("ExecStart", []execStart{{command[0], escapeVariables(command), false}}),
		newProperty("Environment", append(commandEnv(rootAccount()), env...)),
		newProperty("WorkingDirectory", "/"),
		newProperty("StandardOutputFileDescriptor", godbus.UnixFD(log)),
		newProperty("StandardErrorFileDescriptor", godbus.UnixFD(log)),
		newProperty("TimeoutStartUSec", uint64(math.MaxUint64)), // no start timeout
		newProperty("KillMode", "process"),
		newProperty("DefaultDependencies", false), // keeps a shutdown from killing the command immediately
	}
}

// escapeVariables escapes each "$" in a command, so that systemd does not expand variables in it.
func escapeVariables(command []string) []string {
	escaped := slices.Clone(command)
	for i, arg := range escaped {
		escaped[i] = strings.ReplaceAll(arg, "$", "$$")
	}
	return escaped
}

// unitResult reports whether the command of a transient unit has exited, and returns its failure.
// systemd unloads a unit whose command succeeded, and keeps a failed unit until omen-agent resets
// it.
func unitResult(ctx context.Context, name string) (ended bool, err error) {
	err = withBus(ctx, func(bus *dbus.Conn) error {
		properties, err := (&Unit{name: name, bus: bus}).properties(ctx)
		if err != nil {
			return err
		}
		state := propertyValue[string](properties, "ActiveState")
		ended = jobID(properties["Job"]) == 0 && (state == "inactive" || state == "failed")
		switch {
		case state != "failed" || !ended:
			return nil
		case commandRan(properties): // the output is in the run's log file, so omit the journalctl hint
			return exitError(properties)
		}
		return errhint.Errorf(termsafe.Command("journalctl", "-u", name), "%w", exitError(properties))
	})
	return ended, err
}

// commandRan reports whether a failed unit's command was actually executed. If it was not, systemd
// has logged the reason to the journal.
func commandRan(properties map[string]any) bool {
	const firstSystemdCode, lastSystemdCode = 200, 245 // see "Process Exit Codes" in systemd.exec(5)
	switch propertyValue[string](properties, "Result") {
	case "exit-code":
		status := propertyValue[int32](properties, "ExecMainStatus")
		return status < firstSystemdCode || status > lastSystemdCode
	case "signal", "core-dump":
		return true
	}
	return false
}

// exitError describes how the command of a failed unit exited, in the same format as package os.
func exitError(properties map[string]any) error {
	result, status := propertyValue[string](properties, "Result"), propertyValue[int32](properties, "ExecMainStatus")
	switch result {
	case "exit-code":
		return fmt.Errorf("exit status %d", status)
	case "signal", "core-dump":
		return fmt.Errorf("signal: %v", syscall.Signal(status))
	}
	return fmt.Errorf("systemd: %s", result)
}
