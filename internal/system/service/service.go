// SPDX-License-Identifier: Apache-2.0

// Package service restarts and reloads the services that read certificates. Start with [Find],
// which returns one of these implementations of [Controller]:
//
//   - [Unit] controls a service through systemd. The unit's own timeouts apply, and omen-agent never
//     kills its processes.
//   - [Process] controls a process tree, which it finds through a PID file or the listeners on a
//     port. It sends SIGTERM to every process. It sends SIGKILL after ten seconds if only processes
//     that ignore SIGTERM remain, and otherwise after 45 seconds. It then runs the configured start
//     command.
//   - [ReloadOnly] reloads a service that something else starts, with a command or a signal.
//
// Keylime's services read their files only once, and SIGHUP kills some or all of their processes,
// so they are always restarted completely. A reload command is never killed and may outlive
// omen-agent. With systemd, it runs as a transient unit outside of omen-agent's sandbox.
//
// Before each restart, a controller asks the [Guard] of its [Spec].
//
// The package never sends SIGHUP to Keylime, never signals a process by name or by a PID that it
// has not just verified, never uses a shell, and never replaces a service's log.
package service

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/sleep"
)

// Spec describes how to find and control a service.
type Spec struct {
	Root    string   // root directory for resolving paths and users, usually "/"
	Unit    string   // the configured unit; if empty, Units is searched
	Units   []string // candidate unit names
	Program string   // base name of the executable
	Start   []string // argv to start the service without systemd; Start[0] must be absolute
	User    string   // user for Start; if empty, the running process's user, or else Default
	Default string   // fallback user; if empty, the calling user
	Drops   bool     // whether the service drops privileges after it starts; informational only
	Log     string   // file that the output is appended to; if empty, output is discarded
	PIDFile string   // defaults to /run/omen-agent/<program>.pid
	Port    int      // TLS port, used to find a manually started service; 0 if unknown
	Reload  Reload   // how to reload a service that has neither a unit nor Start
	Masked  bool     // whether to accept a masked unit if there is no other unit
	// PinFile is set only for a Keylime agent. It is the file for the pinned settings of Start.
	PinFile string
	Guard   Guard // may be nil
}

// Controller controls one service. Restart, Reload, Restore and Stop are not safe for concurrent
// use.
type Controller interface {
	// Name returns the name of the unit or command, for use in messages.
	Name() string
	// Account returns the user that the service runs as, or is started as.
	Account() account.Account
	// Environment returns the service's environment variables, as far as they are configured or
	// visible. Each entry is "NAME=value", or "NAME=" if the value is withheld.
	Environment() []string
	// Executables returns the candidate paths of the service's program, most likely first.
	Executables() []string
	// Startable returns an error, usually ErrCannotStart, if it can predict that the service would
	// fail to start again after a stop, or could not access one of the given host paths.
	Startable(ctx context.Context, paths []string) error
	// Since returns when the service was started. It returns an error if the service is not
	// running.
	Since(ctx context.Context) (time.Time, error)
	// Started waits for any pending start job, and reports whether the service was started after
	// the given time. It returns false if that is unknown.
	Started(ctx context.Context, after MonotonicTime) (bool, error)
	// Reload makes the service reread its files. It restarts a service that cannot reload or is not
	// running.
	Reload(ctx context.Context, reload Reload) error
	// Restart stops all processes of the service and starts it, even if it was not running. It
	// returns when the start has completed, which may be before the service listens.
	Restart(ctx context.Context) error
	// Restore restarts the service if it ran before the first Restart, and stops it otherwise.
	Restore(ctx context.Context) error
	// Stop stops the service and leaves it stopped.
	Stop(ctx context.Context) error
	// Alive returns an error when the service does not run.
	Alive(ctx context.Context) error
	// Close releases the resources that Find acquired. It does not affect the service.
	Close()
}

// ErrNotRunning means that a service is not running.
var ErrNotRunning = errors.New("service is not running")

// Activity describes whether a service is running.
type Activity string

// The activities that [StatusOf] reports.
const (
	Unknown  Activity = ""         // not observable, as for ReloadOnly and Untouched
	Running  Activity = "running"  // includes a service that is reloading
	Starting Activity = "starting" // starting, waiting for RestartSec=, or with a queued start job
	Stopped  Activity = "stopped"  // stopped by the operator, exited, or never started
	Failed   Activity = "failed"   // failed, and systemd will not retry
)

// Status is a snapshot of a service's state.
type Status struct {
	Activity Activity
	Enabled  bool // whether the service's unit is started at boot
}

// StatusOf returns the status of a service.
//
// Before an installation has changed anything, Running and Starting mean that the service is meant
// to run. Restarting a Stopped or Failed service would overrule the operator. At boot, a unit that
// is ordered after omen-agent's unit is Starting while it waits for omen-agent. A unit that is
// being stopped, as during a shutdown, is Stopped.
//
// A third-party Controller may implement Status(context.Context) (Status, error). If it does not,
// StatusOf uses Alive to distinguish Running from Stopped.
func StatusOf(ctx context.Context, c Controller) (Status, error) {
	switch impl := c.(type) {
	case interface {
		Status(ctx context.Context) (Status, error)
	}:
		return impl.Status(ctx)
	case *ReloadOnly, Untouched, *Untouched:
		return Status{}, nil
	}
	err := c.Alive(ctx)
	switch {
	case err == nil:
		return Status{Activity: Running}, nil
	case errors.Is(err, ErrNotRunning):
		return Status{Activity: Stopped}, nil
	default:
		return Status{}, err
	}
}

// ErrNotFound means that there is neither a unit nor a command for a service.
var ErrNotFound = errors.New("no way to restart the service")

// Find returns the controller for a service. It prefers a loaded systemd unit, then the configured
// start command, and then the configured reload. The start command comes first if the unit is
// neither enabled nor running. The caller must close the controller.
func Find(ctx context.Context, spec Spec) (Controller, error) {
	if hasSystemd(spec.Root) {
		if unit, err := findUnit(ctx, spec); unit != nil || err != nil {
			return unit, err
		}
	}
	switch {
	case len(spec.Start) > 0:
		return newProcess(spec)
	case spec.Unit != "":
		return nil, errhint.Errorf("configure start instead of unit", "unit %s: %w: systemd is not running on this host", spec.Unit, ErrNotFound)
	case !spec.Reload.IsZero():
		return newReloadOnly(spec)
	}
	return nil, errhint.Errorf("in [certificate.service], set unit to the service's unit, or set start = [\"/full/path/"+spec.Program+"\"]",
		"%s: %w: %s", spec.Program, ErrNotFound, describeMissingService(spec))
}

// hasSystemd reports whether root is the running system and was booted with systemd (sd_booted(3)).
func hasSystemd(root string) bool {
	info, err := os.Lstat("/run/systemd/system")
	return root == "/" && err == nil && info.IsDir()
}

// StartTimeout returns how long a service may take to listen after Restart or Reload. That is its
// unit's TimeoutStartSec=, but at least 55 seconds. "infinity" counts as 30 minutes, or as 5
// minutes for Type=oneshot. If the service has no unit or systemd does not respond, the timeout is
// 55 seconds.
func StartTimeout(ctx context.Context, c Controller) time.Duration {
	properties, err := unitProperties(ctx, c)
	if err != nil || properties == nil {
		return minStartTimeout
	}
	start := usecToDuration(properties["TimeoutStartUSec"])
	if properties["Type"] == "oneshot" && start == infiniteTimeoutCap {
		return oneshotTimeout
	}
	return max(start, minStartTimeout)
}

// A MonotonicTime is a reading of CLOCK_MONOTONIC, the time since boot. It is used instead of the
// wall clock, which is often adjusted during boot.
type MonotonicTime time.Duration

// Now returns the current monotonic time.
func Now() MonotonicTime {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // this clock is always available
	return MonotonicTime(now.Nano())
}

// ProgressInterval is the interval between calls to a [ProgressFunc].
const ProgressInterval = 10 * time.Second

// A ProgressFunc receives the name of a service that is being waited for, and the time waited so
// far. It is called every [ProgressInterval], from a separate goroutine.
type ProgressFunc func(service string, waited time.Duration)

type progressKey struct{}

// WithProgress returns a context that makes this package call report while it waits for a slow
// service.
func WithProgress(ctx context.Context, report ProgressFunc) context.Context {
	return context.WithValue(ctx, progressKey{}, report)
}

// Await calls wait with the service's [StartTimeout] as the deadline, and reports progress to the
// [ProgressFunc] of ctx in the meantime.
func Await(ctx context.Context, c Controller, wait func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, StartTimeout(ctx, c))
	defer cancel()
	defer ReportProgress(ctx, c)()
	return wait(ctx)
}

// ReportProgress periodically reports to the [ProgressFunc] of ctx that the service is being waited
// for, until stop is called.
func ReportProgress(ctx context.Context, c Controller) (stop func()) {
	return reportProgressFrom(ctx, c.Name(), 0)
}

// reportProgressFrom calls the ProgressFunc of ctx, if any, until stop is called. waited is the
// time that has already elapsed.
func reportProgressFrom(ctx context.Context, service string, waited time.Duration) (stop func()) {
	report, ok := ctx.Value(progressKey{}).(ProgressFunc)
	if !ok {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	wg.Go(func() {
		for sleep.For(ctx, ProgressInterval) {
			waited += ProgressInterval
			report(service, waited)
		}
	})
	return func() { cancel(); wg.Wait() }
}

// unitProperties returns the properties of a service's unit, or nil if the service has no unit.
func unitProperties(ctx context.Context, c Controller) (map[string]any, error) {
	if u, ok := c.(*Unit); ok {
		return u.properties(ctx)
	}
	return nil, nil
}

// propertyValue returns the named property, or the zero value if it is missing or has a different
// type.
func propertyValue[T any](properties map[string]any, name string) T {
	value, _ := properties[name].(T)
	return value
}

// CheckNotMasked returns an error if a service's unit is masked. systemd does not load any settings
// of a masked unit, not even its user.
func CheckNotMasked(ctx context.Context, c Controller) error {
	properties, err := unitProperties(ctx, c)
	if properties["LoadState"] == "masked" {
		return unusableUnitError(c.Name(), "masked")
	}
	return err
}

// CanReload reports whether a service is a running unit that can reread its files without a
// restart.
func CanReload(ctx context.Context, c Controller, reload Reload) bool {
	properties, err := unitProperties(ctx, c)
	return err == nil && canReload(properties, reload)
}

func canReload(properties map[string]any, reload Reload) bool {
	return isActiveState(properties["ActiveState"]) && (!reload.IsZero() || properties["CanReload"] == true)
}

// isActiveState reports whether an ActiveState value means that the unit is running.
func isActiveState(state any) bool {
	return state == "active" || state == "reloading" || state == "refreshing"
}

// HasDynamicUser reports whether systemd allocates the service's user at each start (DynamicUser=).
// The UID may later be reused for another service, so it must not own persistent files.
func HasDynamicUser(c Controller) bool {
	u, ok := c.(*Unit)
	return ok && u.dynamic
}

// Credentials returns the source paths of a unit's LoadCredential= and LoadCredentialEncrypted=
// settings. systemd reads these files as root when the service starts. The service therefore needs
// no access to them, and a reload does not normally reread them.
func Credentials(ctx context.Context, c Controller) ([]string, error) {
	properties, err := unitProperties(ctx, c)
	return credentialPaths(properties), err
}

func credentialPaths(properties map[string]any) []string {
	var paths []string
	for _, setting := range []struct{ name, suffix string }{{"LoadCredential", ""}, {"LoadCredentialEncrypted", ".encrypted"}} {
		for _, entry := range propertyValue[[][]any](properties, setting.name) { // D-Bus type a(ss): credential name and source
			source, _ := entry[len(entry)-1].(string)
			if path.IsAbs(source) {
				paths = append(paths, source)
				continue
			}
			for _, store := range []string{"/etc/credstore", "/run/credstore", "/usr/lib/credstore"} {
				paths = append(paths, path.Join(store+setting.suffix, source))
			}
		}
	}
	return paths
}

// RefreshesCredentials reports whether systemd rereads the unit's credentials at each reload
// (RefreshOnReload=).
func RefreshesCredentials(ctx context.Context, c Controller) bool {
	properties, err := unitProperties(ctx, c)
	return err == nil && slices.Contains(propertyValue[[]string](properties, "RefreshOnReload"), "credentials")
}

// States returns the state of each named unit. It returns an empty list if systemd is not running.
func States(ctx context.Context, names []string) (states []State, err error) {
	err = withBus(ctx, func(bus *dbus.Conn) error {
		for _, name := range names {
			properties, err := (&Unit{name: name, bus: bus}).properties(ctx)
			if err != nil {
				return err
			}
			states = append(states, parseState(name, properties))
		}
		return nil
	})
	return states, err
}

// withBus calls fn with a connection to systemd. It does nothing if systemd is not running.
func withBus(ctx context.Context, fn func(*dbus.Conn) error) error {
	if !hasSystemd("/") {
		return nil
	}
	bus, err := connect(ctx)
	if err != nil {
		return fmt.Errorf("connect to systemd: %w", err)
	}
	defer bus.Close()
	return fn(bus)
}

// Untouched is a [Controller] for a program that detects new files by itself. omen-agent never
// reloads, stops or starts such a program. What is the program's name in messages.
type Untouched struct {
	What string
	// Reader is the program's user, or nil for root. It is a pointer so that Untouched values stay
	// comparable.
	Reader *account.Account
	noopController
}

// Account returns u.Reader, or root if that is nil.
func (u Untouched) Account() account.Account {
	if u.Reader == nil || u.Reader.UID == 0 {
		return u.noopController.Account()
	}
	return *u.Reader
}

// Name returns u.What.
func (u Untouched) Name() string { return u.What }

// Since always returns an error, because the program's process is unknown.
func (u Untouched) Since(context.Context) (time.Time, error) {
	return time.Time{}, errors.New(u.What + ": no process is known")
}

// noopController implements most methods of Controller as no-ops. Only a probe can show whether
// such a program is running.
type noopController struct{}

func (noopController) Account() account.Account                             { return rootAccount() }
func (noopController) Environment() []string                                { return nil }
func (noopController) Executables() []string                                { return nil }
func (noopController) Startable(context.Context, []string) error            { return nil }
func (noopController) Started(context.Context, MonotonicTime) (bool, error) { return false, nil }
func (noopController) Reload(context.Context, Reload) error                 { return nil }
func (noopController) Restart(context.Context) error                        { return nil }
func (noopController) Restore(context.Context) error                        { return nil }
func (noopController) Stop(context.Context) error                           { return nil }
func (noopController) Alive(context.Context) error                          { return nil }
func (noopController) Close()                                               {}
func rootAccount() account.Account                                          { return account.Account{Name: "root", Home: "/root"} }
