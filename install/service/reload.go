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
	"unicode"

	"github.com/coreos/go-systemd/v22/dbus"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// Reload says how a service is told to read its files again. The zero value is the
// unit's own way, by ExecReload=, and a restart where it has none.
type Reload struct {
	Command []string // run as root, Command[0] absolute; no shell reads it
	Signal  string   // "HUP", "USR1" or "USR2", to the process in the pid file
}

// IsZero reports that nothing is said.
func (r Reload) IsZero() bool { return len(r.Command) == 0 && r.Signal == "" }

// reloadSignals are those by which programs are told to read their files again.
var reloadSignals = map[string]unix.Signal{"HUP": unix.SIGHUP, "USR1": unix.SIGUSR1, "USR2": unix.SIGUSR2}

// ErrNoReload means that a service must be restarted to read its files again.
var ErrNoReload = errors.New("does not read its files again")

// check refuses an invalid reload, and any reload of Keylime, which every signal ends.
func (r Reload) check(program string) error {
	switch {
	case r.IsZero():
		return nil
	case isKeylime(program):
		return fmt.Errorf("%s %w: it is restarted", program, ErrNoReload)
	case len(r.Command) > 0 && r.Signal != "":
		return errhint.Errorf("configure one of them", "reload has both a command and a signal")
	case len(r.Command) > 0:
		return checkProgram("reload command", r.Command)
	}
	if _, ok := reloadSignals[r.Signal]; !ok {
		return errhint.Errorf("use HUP, USR1 or USR2", "signal %q is not for a reload", r.Signal)
	}
	return nil
}

// isKeylime names Keylime's services, by unit or program.
func isKeylime(name string) bool { return strings.HasPrefix(name, "keylime") }

// Told is a service that we only reload; others stop and start it. It implements Controller.
type Told struct {
	Untouched
	spec Spec
	user account.Account
}

// newReloadOnly returns the controller of a service that can be reloaded but not started.
func newReloadOnly(spec Spec) (*Told, error) {
	if err := spec.Reload.check(spec.Program); err != nil {
		return nil, err
	}
	name := spec.PIDFile
	if len(spec.Reload.Command) > 0 {
		name = spec.Reload.Command[0]
	} else if spec.PIDFile == "" || spec.Program == "" {
		return nil, errhint.Errorf("set pid_file and the program's name in [certificate.service]", "signal %s needs a pid file and a program", spec.Reload.Signal)
	}
	user, err := account.Of(spec.Root).Find(cmp.Or(spec.User, spec.Default, "0"))
	return &Told{Untouched{What: name}, spec, user}, err
}

// Account is the configured user, else root.
func (t *Told) Account() account.Account { return t.user }

// Reload runs the command, or signals the process in the pid file. The default is the Spec's way.
func (t *Told) Reload(ctx context.Context, reload Reload) error {
	if reload.IsZero() {
		reload = t.spec.Reload
	}
	if err := reload.check(t.spec.Program); err != nil {
		return err
	}
	if len(reload.Command) > 0 {
		return reload.run(ctx, t.spec.Root)
	}
	p, found := t.spec.fromPIDFile()
	if !found {
		return errhint.Errorf("correct pid_file in [certificate.service]", "%s: %s names no process of it", t.spec.Program, t.spec.PIDFile)
	}
	return p.signal(reloadSignals[reload.Signal])
}

// Restart reloads: there is no other way.
func (t *Told) Restart(ctx context.Context) error { return t.Reload(ctx, Reload{}) }

// Restore reloads what is back on the disk.
func (t *Told) Restore(ctx context.Context) error { return t.Reload(ctx, Reload{}) }

// Startable looks at the command, or for the process.
func (t *Told) Startable(ctx context.Context, _ []string) error {
	if err := t.spec.Reload.check(t.spec.Program); err != nil {
		return err
	}
	return t.Alive(ctx)
}

// Since is not known where nothing tells which process it is.
func (t *Told) Since(ctx context.Context) (time.Time, error) {
	if p, found := t.spec.fromPIDFile(); found {
		return p.startTime()
	}
	return t.Untouched.Since(ctx)
}

// Alive is known only by a pid file.
func (t *Told) Alive(context.Context) error {
	if _, found := t.spec.fromPIDFile(); !found && t.spec.PIDFile != "" && t.spec.Program != "" {
		return fmt.Errorf("%s: %w", t.spec.PIDFile, ErrNotRunning)
	}
	return nil
}

// Observable reports whether Alive can tell that a service has stopped.
func Observable(c Controller) bool {
	switch c := c.(type) {
	case *Told:
		return c.spec.PIDFile != "" && c.spec.Program != ""
	case Untouched, *Untouched:
		return false
	}
	return true
}

// A runRecord is a reload command that was started. We never end it: it may have stopped a service and
// not yet started it. Later processes find it by its file, which a reboot removes.
type runRecord struct {
	Began   time.Time `json:"began"`
	Unit    string    `json:"unit,omitempty"`    // of systemd's that it runs as
	Process processID `json:"process,omitzero"`  // else
	Parent  processID `json:"parent,omitzero"`   // of the process: it notes how that ends
	Ended   bool      `json:"ended,omitempty"`   // noted by the parent
	Failure string    `json:"failure,omitempty"` // noted by the parent, "" for none
}

// UnfinishedError means that a reload command still runs. It goes on.
type UnfinishedError struct {
	Command string
	Since   time.Time
}

func (e *UnfinishedError) Error() string {
	return fmt.Sprintf("%s still runs, since %s", e.Command, e.Since.Local().Format(time.TimeOnly))
}

// ReloadError means that a reload command, or the reload job of a unit, failed.
type ReloadError struct{ Err error }

func (e *ReloadError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *ReloadError) Unwrap() error { return e.Err }

// wrapReloadError marks the error of a reload. It returns nil for nil.
func wrapReloadError(err error) error {
	if err == nil {
		return nil
	}
	return &ReloadError{Err: err}
}

// reloadWaitTimeout is how long Reload itself waits for a command. One that needs longer goes on, and
// Reload returns an [UnfinishedError].
const reloadWaitTimeout = 30 * time.Second

// run runs the command as root, outside our environment and sandbox. If it was started before and
// its [Reload.Outcome] was not collected, run waits for that one.
func (r Reload) run(ctx context.Context, root string) error {
	_, exists, err := r.runFile(root).read()
	if err != nil {
		return err
	}
	if !exists {
		if err := r.start(ctx, root); err != nil {
			r.runFile(root).remove()
			return wrapReloadError(fmt.Errorf("reload by %s: %w", r.Command[0], err))
		}
	}
	if err := r.Await(ctx, root, reloadWaitTimeout); err != nil {
		return err
	}
	return r.Outcome(ctx, root)
}

// start starts the command as a unit, or as a child if there is no systemd.
func (r Reload) start(ctx context.Context, root string) error {
	f := r.runFile(root)
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(string(f)), 0o711); err != nil {
		return err
	}
	// Its output goes to a file, since a pipe would break when we end.
	log, err := os.OpenFile(f.logPath(), os.O_CREATE|os.O_TRUNC|os.O_RDWR|os.O_APPEND|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	if hasSystemd(root) {
		return r.startUnit(ctx, f, log)
	}
	return f.startChild(detachedCommand(r.Command, rootAccount(), log))
}

// startChild starts a command, and records its start and its end.
func (f runFile) startChild(command *exec.Cmd) error {
	if err := command.Start(); err != nil {
		return err
	}
	state := runRecord{Began: time.Now(), Process: identify(command.Process.Pid), Parent: identify(os.Getpid())}
	err := f.write(state)
	go func() {
		if waitErr := command.Wait(); waitErr != nil {
			state.Failure = waitErr.Error()
		}
		state.Ended = true
		if f.write(state) != nil {
			f.remove() // else it would seem to run
		}
	}()
	return err
}

// Await waits until the command has ended. After the given time it returns an [UnfinishedError].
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
	waited := time.Since(current.Began).Truncate(TellEvery)
	defer reportProgressFrom(ctx, r.Command[0], waited)()
	for pause := time.Millisecond; exists; pause = min(2*pause, time.Second/2) {
		if info, err := os.Lstat(f.logPath()); err == nil && info.Size() > maxLogSize {
			_ = os.Truncate(f.logPath(), 0) // it is in memory, and only its end is shown
		}
		switch ended, err := current.state(context.WithoutCancel(ctx)); {
		case ended:
			return nil
		case err != nil:
			return fmt.Errorf("cannot tell whether %s still runs: %w", r.Command[0], err)
		case !sleep(ctx, pause):
			return &UnfinishedError{Command: r.Command[0], Since: current.Began}
		}
		current, exists, err = f.read()
	}
	return err
}

// Outcome returns the failure of the command that ran last, if one is known, and forgets the run.
func (r Reload) Outcome(ctx context.Context, root string) error {
	f := r.runFile(root)
	last, exists, err := f.read()
	if !exists {
		return err
	}
	defer f.remove()
	ctx = context.WithoutCancel(ctx)
	_, err = last.state(ctx)
	if last.Unit != "" && err != nil {
		_ = withBus(ctx, func(bus *dbus.Conn) error { (&Unit{name: last.Unit, bus: bus}).resetFailed(ctx); return nil })
	}
	if err != nil {
		err = wrapReloadError(fmt.Errorf("reload by %s: %w%s", r.Command[0], err, f.outputTail()))
	}
	return err
}

// state reports whether the command has ended, and then what was wrong with it.
func (r runRecord) state(ctx context.Context) (ended bool, err error) {
	if r.Unit != "" {
		ctx, cancel := context.WithTimeout(ctx, busTimeout)
		defer cancel()
		return unitResult(ctx, r.Unit)
	}
	if r.Failure != "" {
		err = errors.New(r.Failure)
	}
	return r.Ended || !r.Process.alive() && !r.Parent.alive(), err
}

// runFile is the path of the files about one command, without what their names end with.
type runFile string

// What there is of a run, in bytes.
const (
	maxRunRecordSize = 4 << 10
	maxLogSize       = 1 << 20
	maxOutputTail    = 512 // of its last words, in an error
)

func (r Reload) runFile(root string) runFile { return runFile(runPath(root, "reload", r.Command)) }

// runPath returns where something about a command is kept until the next boot.
func runPath(root, kind string, command []string) string {
	sum := sha256.Sum256([]byte(strings.Join(command, "\x00")))
	return filepath.Join(root, "/run/omen-agent", fmt.Sprintf("%s-%x", kind, sum[:8]))
}

func (f runFile) recordPath() string { return string(f) + ".json" }
func (f runFile) logPath() string    { return string(f) + ".log" }

// read returns the record of the last run. A missing or corrupt record means that there is no run.
func (f runFile) read() (last runRecord, exists bool, err error) {
	text, _, err := safefs.ReadVetted(f.recordPath(), maxRunRecordSize, checkRootOwned)
	if record.Unreadable(err) {
		return last, false, fmt.Errorf("cannot tell whether a reload command runs: %w", err)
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

// remove removes the files of a run. The log stays while a process has it open, so that its memory
// can be found; the next run empties it.
func (f runFile) remove() {
	_ = os.Remove(f.recordPath()) // the next run replaces it
	log, err := os.OpenFile(f.logPath(), os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return
	}
	defer log.Close()
	if _, err := unix.FcntlInt(log.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err == nil { // no other process has it open
		_ = os.Remove(f.logPath())
	}
}

// outputTail returns the end of the command's output as one printable line, for an error.
func (f runFile) outputTail() string {
	log, err := os.OpenFile(f.logPath(), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return ""
	}
	defer log.Close()
	_, _ = log.Seek(-maxOutputTail, io.SeekEnd)   // a shorter log is read from its beginning
	text, _ := safefs.ReadAll(log, maxOutputTail) //nolint:errcheck // a part will do
	spaced := strings.Join(strings.FieldsFunc(string(text), unicode.IsControl), " ")
	if line := strings.TrimSpace(termsafe.Line(spaced)); line != "" {
		return ": " + line
	}
	return ""
}
