// SPDX-License-Identifier: Apache-2.0

package service

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

// Reload specifies how to make a service reread its files. The zero value uses the unit's
// ExecReload=, or a restart if the unit does not define it.
type Reload struct {
	Command []string // argv to run as root, without a shell; Command[0] must be absolute
	Signal  string   // "HUP", "USR1" or "USR2", sent to the process in the PID file
	Env     []string // NAME=VALUE pairs to add to the environment of Command
}

// IsZero reports whether neither a command nor a signal is set.
func (r Reload) IsZero() bool { return len(r.Command) == 0 && r.Signal == "" }

// reloadSignals lists the signals that may be configured for a reload.
var reloadSignals = map[string]unix.Signal{"HUP": unix.SIGHUP, "USR1": unix.SIGUSR1, "USR2": unix.SIGUSR2}

// ErrNoReload means that a service cannot be reloaded, and must be restarted instead.
var ErrNoReload = errors.New("cannot be reloaded")

// check returns an error for an invalid reload. It also rejects any reload of a Keylime service,
// because every reload signal terminates Keylime.
func (r Reload) check(program string) error {
	switch {
	case r.IsZero():
		return nil
	case isKeylime(program):
		return fmt.Errorf("%s %w, and must be restarted instead", program, ErrNoReload)
	case len(r.Command) > 0 && r.Signal != "":
		return errhint.Errorf("configure only one of them", "reload has both a command and a signal")
	case len(r.Command) > 0:
		return checkProgram("reload command", r.Command)
	}
	if _, ok := reloadSignals[r.Signal]; !ok {
		return errhint.Errorf("use HUP, USR1 or USR2", "signal %q cannot be used for a reload", r.Signal)
	}
	return nil
}

// isKeylime reports whether name is the unit or program of a Keylime service.
func isKeylime(name string) bool { return strings.HasPrefix(name, "keylime") }

// ReloadOnly is a [Controller] for a service that omen-agent can reload, but that something else
// starts and stops.
type ReloadOnly struct {
	Untouched
	spec Spec
	user account.Account
}

// newReloadOnly returns the controller for a service that can be reloaded but not started.
func newReloadOnly(spec Spec) (*ReloadOnly, error) {
	if err := spec.Reload.check(spec.Program); err != nil {
		return nil, err
	}
	name := spec.PIDFile
	if len(spec.Reload.Command) > 0 {
		name = spec.Reload.Command[0]
	} else if spec.PIDFile == "" || spec.Program == "" {
		return nil, errhint.Errorf("set pid_file and the program's name in [certificate.service]", "signal %s needs a PID file and a program", spec.Reload.Signal)
	}
	user, err := account.ForRoot(spec.Root).Find(cmp.Or(spec.User, spec.Default, "0"))
	return &ReloadOnly{Untouched{What: name}, spec, user}, err
}

// Account returns the configured user, or else the default user, or else root.
func (r *ReloadOnly) Account() account.Account { return r.user }

// Reload runs the reload command, or signals the process in the PID file. If reload is zero, it
// uses [Spec.Reload].
func (r *ReloadOnly) Reload(ctx context.Context, reload Reload) error {
	if reload.IsZero() {
		reload = r.spec.Reload
	}
	if err := reload.check(r.spec.Program); err != nil {
		return err
	}
	if len(reload.Command) > 0 {
		return reload.run(ctx, r.spec.Root)
	}
	p, err := r.spec.readPIDFile()
	if err != nil {
		hint := cmp.Or(errhint.Of(err), "correct pid_file in [certificate.service]")
		return errhint.Errorf(hint, "%s: %s does not contain the PID of this program", r.spec.Program, r.spec.PIDFile)
	}
	return p.signal(reloadSignals[reload.Signal])
}

// Restart reloads the service, because omen-agent cannot restart it.
func (r *ReloadOnly) Restart(ctx context.Context) error { return r.Reload(ctx, Reload{}) }

// Restore reloads the service, so that it reads the restored files.
func (r *ReloadOnly) Restore(ctx context.Context) error { return r.Reload(ctx, Reload{}) }

// Startable validates the reload configuration and, if a PID file is configured, checks that the
// service is running.
func (r *ReloadOnly) Startable(ctx context.Context, _ []string) error {
	if err := r.spec.Reload.check(r.spec.Program); err != nil {
		return err
	}
	return r.Alive(ctx)
}

// Since returns the start time of the process in the PID file. It returns an error if there is no
// valid PID file.
func (r *ReloadOnly) Since(ctx context.Context) (time.Time, error) {
	if p, found := r.spec.fromPIDFile(); found {
		return p.startTime()
	}
	return r.Untouched.Since(ctx)
}

// Alive returns an error if a PID file is configured and does not name a running process of the
// service. Without a PID file, it always returns nil.
func (r *ReloadOnly) Alive(context.Context) error {
	if !Observable(r) {
		return nil
	}
	if _, err := r.spec.readPIDFile(); err != nil {
		return fmt.Errorf("%s: %w", r.spec.PIDFile, err)
	}
	return nil
}

// Observable reports whether c's Alive method can detect that the service has stopped.
func Observable(c Controller) bool {
	switch c := c.(type) {
	case *ReloadOnly:
		return c.spec.PIDFile != "" && c.spec.Program != ""
	case Untouched, *Untouched:
		return false
	}
	return true
}

// A runRecord describes a reload command that has been started. omen-agent never kills such a
// command, because it may have stopped a service and not yet started it again. The record is stored
// below /run, where later agent processes find it until the next reboot.
type runRecord struct {
	Began   time.Time `json:"began"`
	Unit    string    `json:"unit,omitempty"`    // transient unit that runs the command
	Process processID `json:"process,omitzero"`  // process of the command, if it does not run as a unit
	Parent  processID `json:"parent,omitzero"`   // omen-agent process that waits for the command
	Ended   bool      `json:"ended,omitempty"`   // whether the command has exited; written by Parent
	Failure string    `json:"failure,omitempty"` // error text if the command failed; written by Parent
}

// UnfinishedError means that a reload command is still running. The command is not killed.
type UnfinishedError struct {
	Command string
	Since   time.Time
}

func (e *UnfinishedError) Error() string {
	return fmt.Sprintf("%s has been running since %s", e.Command, termsafe.Time(e.Since))
}

// ReloadError means that a reload command, or the reload job of a unit, failed.
type ReloadError struct{ Err error }

func (e *ReloadError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *ReloadError) Unwrap() error { return e.Err }

// wrapReloadError wraps err in a [ReloadError]. It returns nil if err is nil.
func wrapReloadError(err error) error {
	if err == nil {
		return nil
	}
	return &ReloadError{Err: err}
}

// reloadWaitTimeout limits how long a Reload method waits for the reload command. A slower command
// keeps running, and the method returns an [UnfinishedError].
const reloadWaitTimeout = 30 * time.Second

// run runs the reload command as root, outside of omen-agent's environment and sandbox. If an
// earlier run exists whose [Reload.Outcome] has not been collected, it waits for that run instead
// of starting a new one.
func (r Reload) run(ctx context.Context, root string) error {
	_, exists, err := r.runFile(root).read()
	if err != nil {
		return err
	}
	if !exists {
		if err := r.start(ctx, root); err != nil {
			r.runFile(root).remove()
			return wrapReloadError(fmt.Errorf("reload with %s: %w", r.Command[0], err))
		}
	}
	if err := r.Await(ctx, root, reloadWaitTimeout); err != nil {
		return err
	}
	return r.Outcome(ctx, root)
}

// start starts the command as a transient unit, or as a child process if systemd is not running.
func (r Reload) start(ctx context.Context, root string) error {
	f := r.runFile(root)
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(string(f)), 0o711); err != nil {
		return err
	}
	// The output goes to a file, because a pipe would break when omen-agent exits.
	log, err := os.OpenFile(f.logPath(), os.O_CREATE|os.O_TRUNC|os.O_RDWR|os.O_APPEND|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	if hasSystemd(root) {
		return r.startUnit(ctx, f, log)
	}
	command := detachedCommand(r.Command, rootAccount(), log)
	command.Env = append(command.Env, r.Env...)
	return f.startChild(command)
}

// startChild starts a command and writes its run record. A goroutine updates the record when the
// command exits.
func (f runFile) startChild(command *exec.Cmd) error {
	if err := command.Start(); err != nil {
		return err
	}
	state := runRecord{Began: time.Now(), Process: processIDOf(command.Process.Pid), Parent: processIDOf(os.Getpid())}
	err := f.write(state)
	go func() {
		if waitErr := command.Wait(); waitErr != nil {
			state.Failure = waitErr.Error()
		}
		state.Ended = true
		if f.write(state) != nil {
			f.remove() // a stale record would show the command as still running
		}
	}()
	return err
}

// Await waits until the command has exited. It returns an [UnfinishedError] if the timeout expires
// or ctx is done first.
func (r Reload) Await(ctx context.Context, root string, timeout time.Duration) error {
	if len(r.Command) == 0 {
		return nil
	}
	f := r.runFile(root)
	current, exists, err := f.read()
	if !exists {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	waited := time.Since(current.Began).Truncate(ProgressInterval)
	defer reportProgressFrom(ctx, r.Command[0], waited)()
	for pause := time.Millisecond; exists; pause = min(2*pause, time.Second/2) {
		if info, err := os.Lstat(f.logPath()); err == nil && info.Size() > maxLogSize {
			_ = os.Truncate(f.logPath(), 0) // the log is on a tmpfs, and only its tail is reported
		}
		ended, stateErr := current.state(context.WithoutCancel(ctx))
		if ended {
			return nil
		}
		if !sleep.For(ctx, pause) {
			if stateErr != nil {
				return fmt.Errorf("cannot tell whether %s is still running: %w", r.Command[0], stateErr)
			}
			return &UnfinishedError{Command: r.Command[0], Since: current.Began}
		}
		current, exists, err = f.read()
	}
	return err
}

// Outcome returns the error of the command's last run, or nil if no failure is known. It then
// removes the record of that run.
func (r Reload) Outcome(ctx context.Context, root string) error {
	f := r.runFile(root)
	last, exists, err := f.read()
	if !exists {
		return err
	}
	defer f.remove()
	ctx = context.WithoutCancel(ctx)
	ended, err := last.state(ctx)
	for deadline := time.Now().Add(queryRetryTimeout); err != nil && !ended && time.Now().Before(deadline); {
		time.Sleep(jobPollInterval) // a failed query is not a failure of the command
		ended, err = last.state(ctx)
	}
	if last.Unit != "" && err != nil {
		_ = withBus(ctx, func(bus *dbus.Conn) error {
			unit := &Unit{name: last.Unit, bus: bus}
			unit.resetFailed(ctx)
			return nil
		})
	}
	if err != nil {
		err = wrapReloadError(fmt.Errorf("reload with %s: %w", r.Command[0], termsafe.WithLines(err, f.outputTail())))
	}
	return err
}

// state reports whether the command has exited. If it has, err describes its failure. Otherwise err
// means that the state could not be read.
func (r runRecord) state(ctx context.Context) (ended bool, err error) {
	if r.Unit != "" {
		ctx, cancel := context.WithTimeout(ctx, busTimeout)
		defer cancel()
		return unitResult(ctx, r.Unit)
	}
	if r.Failure != "" {
		err = errors.New(r.Failure)
	}
	return r.Ended || (!r.Process.alive() && !r.Parent.alive()), err
}

// runFile is the path of a command's run record and log, without their extensions.
type runFile string

// Size limits for the files of a run, in bytes.
const (
	maxRunRecordSize = 4 << 10
	maxLogSize       = 1 << 20
	maxOutputTail    = 512 // output included in an error message
)

func (r Reload) runFile(root string) runFile { return runFile(runPath(root, "reload", r.Command)) }

// runPath returns a path below /run for state about a command, which lasts until the next boot.
func runPath(root, kind string, command []string) string {
	sum := sha256.Sum256([]byte(strings.Join(command, "\x00")))
	return filepath.Join(root, "/run/omen-agent", fmt.Sprintf("%s-%x", kind, sum[:8]))
}

func (f runFile) recordPath() string { return string(f) + ".json" }
func (f runFile) logPath() string    { return string(f) + ".log" }

// read returns the record of the last run. A missing or corrupt record means that there is no run.
func (f runFile) read() (last runRecord, exists bool, err error) {
	text, _, err := safefs.ReadFileChecked(f.recordPath(), maxRunRecordSize, checkRootOwned)
	if safefs.Unreadable(err) {
		return last, false, fmt.Errorf("cannot tell whether a reload command is running: %w", err)
	}
	exists = err == nil && json.Unmarshal(text, &last) == nil
	return last, exists, nil
}

func (f runFile) write(r runRecord) error {
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return safefs.WriteFile(f.recordPath(), text, 0o600)
}

// remove deletes the record and the log of a run. It keeps the log while another process has it
// open, because an unlinked file would use tmpfs space invisibly. The next run truncates that log.
func (f runFile) remove() {
	_ = os.Remove(f.recordPath()) // if this fails, the next run replaces the record
	log, err := os.OpenFile(f.logPath(), os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return
	}
	defer log.Close()
	// A write lease is granted only if no other process has the file open.
	if _, err := unix.FcntlInt(log.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err == nil {
		_ = os.Remove(f.logPath())
	}
}

// outputTail returns the last lines of the command's output, sanitized.
func (f runFile) outputTail() []string {
	log, err := os.OpenFile(f.logPath(), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil
	}
	defer log.Close()
	_, _ = log.Seek(-maxOutputTail, io.SeekEnd)   // fails for a short log, which is then read from the start
	text, _ := safefs.ReadAll(log, maxOutputTail) //nolint:errcheck // partial output is good enough
	return termsafe.SplitLines(string(text), maxOutputTail)
}
