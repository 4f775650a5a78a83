// SPDX-License-Identifier: Apache-2.0

// Package service stops and starts the services that read certificates.
//
// Keylime's services read their files once, and die of SIGHUP, some of them in part only:
// so a service is always restarted whole. Where systemd knows the unit, it does that
// ([Unit]), and the unit's own limits are kept: we kill nothing of it. Elsewhere the
// service is a process tree ([Process]): found by its pid file or by the listeners on its
// port, ended by TERM to every member, by KILL to what ignores that ten seconds later and
// to the rest after 45, and started again by the configured command. What others start is
// told to read its files again, by a command or a signal ([Told]). Nothing ends such a
// command: it outlives us, where systemd runs as a unit of its own, outside of our sandbox.
//
// The package never sends HUP to Keylime, never signals by name or by a number it
// has not just checked, never uses a shell and never replaces a log.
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

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/internal/util/errhint"
)

// Spec is what is known of a service before it is looked up.
type Spec struct {
	Root    string   // "/" or the root that paths and users are resolved in
	Unit    string   // the configured unit; "" looks through Units
	Units   []string // candidates
	Program string   // base name of the executable
	Start   []string // the command without systemd, Start[0] absolute
	User    string   // the user of Start; "" is the user of the running process, else Default
	Default string   // "" is the caller
	Drops   bool     // it starts as User and becomes another user; such a service needs User
	Log     string   // where its output is appended; "" discards it
	PIDFile string   // "" for /run/omen-agent/<program>.pid
	Port    int      // TLS port, to find what was started by hand; 0 for none
	Reload  Reload   // for what has neither unit nor command: how it is told
	Masked  bool     // a masked unit is accepted if there is no other
}

// Controller is a service that was found. Restart, Reload, Restore and Stop are not
// safe for concurrent use.
type Controller interface {
	// Name is the unit or the command, for messages.
	Name() string
	// Account is the user the service runs as, or is started as.
	Account() account.Account
	// Environment lists what the service gets as environment ("NAME=value", or
	// "NAME=" where the value is not told), as far as it is configured or seen.
	Environment() []string
	// Executables lists paths of the program, best first.
	Executables() []string
	// Startable returns ErrCannotStart, or the obstacle, when the service would not come back
	// if it were stopped now, as far as that can be seen, or would not see one of these paths
	// of the host.
	Startable(ctx context.Context, paths []string) error
	// Since is when the running service was started; one that does not run is an error.
	Since(ctx context.Context) (time.Time, error)
	// Started waits for a pending start job, and reports that the service
	// was started after the moment. False is no start, or not known.
	Started(ctx context.Context, after Moment) (bool, error)
	// Reload has the service read its files again. It restarts one that cannot, or does not run.
	Reload(ctx context.Context, reload Reload) error
	// Restart stops the service whole and starts it; one that did not run is
	// started. It returns when the start is done, not when the service listens.
	Restart(ctx context.Context) error
	// Restore restarts the service if it ran before the first Restart, and stops it otherwise.
	Restore(ctx context.Context) error
	// Stop stops the service and leaves it stopped.
	Stop(ctx context.Context) error
	// Alive returns an error when the service does not run.
	Alive(ctx context.Context) error
	// Close releases what the look-up opened; the service is not touched.
	Close()
}

// ErrNotRunning means that a service has ended.
var ErrNotRunning = errors.New("service is not running")

// Activity says whether a service runs.
type Activity string

// What StatusOf answers.
const (
	Unknown  Activity = ""         // nothing tells: a Told, an Untouched
	Running  Activity = "running"  // also while it reads its files again
	Starting Activity = "starting" // it starts, waits for its RestartSec=, or systemd has a job to start it
	Stopped  Activity = "stopped"  // by a person or by itself, or nothing has started it
	Failed   Activity = "failed"   // and systemd does not try again
)

// Status is how a service is at a moment.
type Status struct {
	Activity Activity
	Enabled  bool // of a unit: something starts it at boot
}

// StatusOf says how a service is. Before we have changed anything, Running and
// Starting mean that it is meant to run; a restart of one that is Stopped or Failed
// would overrule the administrator. At boot, a unit that is ordered after the agent's
// is Starting, and waits for the agent; one that is being stopped, as at a shutdown, is
// Stopped.
//
// A Controller of another program may have a method Status(context.Context) (Status,
// error); where it has none, Alive tells Running from Stopped.
func StatusOf(ctx context.Context, c Controller) (Status, error) {
	switch impl := c.(type) {
	case interface {
		Status(ctx context.Context) (Status, error)
	}:
		return impl.Status(ctx)
	case *Told, Untouched, *Untouched:
		return Status{}, nil
	}
	switch err := c.Alive(ctx); {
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

// Find looks a service up: a loaded unit if systemd runs, else the configured command.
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
		return nil, errhint.Errorf("configure start instead of unit", "unit %s: %w: systemd does not run here", spec.Unit, ErrNotFound)
	case !spec.Reload.IsZero():
		return newReloadOnly(spec)
	}
	return nil, errhint.Errorf("name the unit, or the command that starts it: [certificate.service] unit = … or start = [\"/full/path/"+spec.Program+"\"]",
		"%s: %w: %s", spec.Program, ErrNotFound, describeMissingService(spec))
}

// hasSystemd reports whether systemd manages the system at root (sd_booted(3)).
func hasSystemd(root string) bool {
	info, err := os.Lstat("/run/systemd/system")
	return root == "/" && err == nil && info.IsDir()
}

// Patience is how long a service may take to listen after Restart or Reload: its unit's
// TimeoutStartSec=, at least 55 s, half an hour for infinity. Without a unit, or when systemd
// does not answer, it is 55 s.
func Patience(ctx context.Context, c Controller) time.Duration {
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

// A Moment is a time since the boot (CLOCK_MONOTONIC): clocks are set around a boot.
type Moment time.Duration

// Now is this moment.
func Now() Moment {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // it is always there
	return Moment(now.Nano())
}

// TellEvery is how often a Waiter is told.
const TellEvery = 10 * time.Second

// A Waiter is told which service is waited for, and for how long by now: after each
// TellEvery, by another goroutine.
type Waiter func(service string, waited time.Duration)

type progressKey struct{}

// WithWaiter returns a context in which tell hears of every service that is slow.
func WithWaiter(ctx context.Context, report Waiter) context.Context {
	return context.WithValue(ctx, progressKey{}, report)
}

// Await waits for a started service, at most for its Patience, and tells the Waiter of ctx.
func Await(ctx context.Context, c Controller, wait func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, Patience(ctx, c))
	defer cancel()
	defer Tell(ctx, c)()
	return wait(ctx)
}

// Tell tells the Waiter of ctx that a service is waited for, until stop is called.
func Tell(ctx context.Context, c Controller) (stop func()) {
	return reportProgressFrom(ctx, c.Name(), 0)
}

// reportProgressFrom calls the Waiter of ctx, if it has one, until stop is called. It counts on from waited.
func reportProgressFrom(ctx context.Context, service string, waited time.Duration) (stop func()) {
	report, ok := ctx.Value(progressKey{}).(Waiter)
	if !ok {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	wg.Go(func() {
		for sleep(ctx, TellEvery) {
			waited += TellEvery
			report(service, waited)
		}
	})
	return func() { cancel(); wg.Wait() }
}

// sleep pauses, and returns false if ctx ends first.
func sleep(ctx context.Context, pause time.Duration) bool {
	select {
	case <-time.After(pause):
		return true
	case <-ctx.Done():
		return false
	}
}

// unitProperties returns the properties of a service's unit, nil if it has no unit.
func unitProperties(ctx context.Context, c Controller) (map[string]any, error) {
	if u, ok := c.(*Unit); ok {
		return u.properties(ctx)
	}
	return nil, nil
}

// propertyValue returns a property, or the zero value if the unit has none of that name and type.
func propertyValue[T any](properties map[string]any, name string) T {
	value, _ := properties[name].(T)
	return value
}

// Masked returns an error if the unit of a service is masked. systemd then knows none of its
// settings, not even its user.
func Masked(ctx context.Context, c Controller) error {
	properties, err := unitProperties(ctx, c)
	if properties["LoadState"] == "masked" {
		return unusableUnitError(c.Name(), "masked")
	}
	return err
}

// Reloads reports whether a service is a running unit that can read its files without a restart.
func Reloads(ctx context.Context, c Controller, reload Reload) bool {
	properties, err := unitProperties(ctx, c)
	return err == nil && canReload(properties, reload)
}

func canReload(properties map[string]any, reload Reload) bool {
	return isActiveState(properties["ActiveState"]) && (!reload.IsZero() || properties["CanReload"] == true)
}

// isActiveState reports whether a unit with this ActiveState serves.
func isActiveState(state any) bool {
	return state == "active" || state == "reloading" || state == "refreshing"
}

// HasDynamicUser reports that systemd makes the user of a service when it starts, and gives its
// number to another one later: no file that lasts should belong to it.
func HasDynamicUser(c Controller) bool {
	u, ok := c.(*Unit)
	return ok && u.dynamic
}

// Credentials lists what systemd reads as root and hands to a unit's service at its start:
// LoadCredential= and LoadCredentialEncrypted=. The service need not be able to read these
// files, and a reload does not read them again.
func Credentials(ctx context.Context, c Controller) ([]string, error) {
	properties, err := unitProperties(ctx, c)
	return credentialPaths(properties), err
}

func credentialPaths(properties map[string]any) []string {
	var paths []string
	for _, setting := range []struct{ name, suffix string }{{"LoadCredential", ""}, {"LoadCredentialEncrypted", ".encrypted"}} {
		for _, entry := range propertyValue[[][]any](properties, setting.name) { // a(ss): the name for the service, the source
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

// RefreshesCredentials reports that systemd hands a unit's credentials over anew at each reload.
func RefreshesCredentials(ctx context.Context, c Controller) bool {
	properties, err := unitProperties(ctx, c)
	return err == nil && slices.Contains(propertyValue[[]string](properties, "RefreshOnReload"), "credentials")
}

// States asks for units. There are none where systemd does not run.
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

// withBus calls do with a connection to systemd. It does nothing if systemd does not run.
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

// Untouched is a program that notices new files by itself; we never reload, stop or start it. It
// implements Controller.
type Untouched struct {
	What   string
	Reader *account.Account // its user; nil is root. A pointer, since values are compared
	noopController
}

// Account is Reader.
func (u Untouched) Account() account.Account {
	if u.Reader == nil || u.Reader.UID == 0 {
		return u.noopController.Account()
	}
	return *u.Reader
}

// Name is What.
func (u Untouched) Name() string { return u.What }

// Since is not known.
func (u Untouched) Since(context.Context) (time.Time, error) {
	return time.Time{}, errors.New(u.What + ": no process is known")
}

// noopController implements the methods of Controller that do nothing. Only a probe shows if such a program
// runs.
type noopController struct{}

func (noopController) Account() account.Account                      { return rootAccount() }
func (noopController) Environment() []string                         { return nil }
func (noopController) Executables() []string                         { return nil }
func (noopController) Startable(context.Context, []string) error     { return nil }
func (noopController) Started(context.Context, Moment) (bool, error) { return false, nil }
func (noopController) Reload(context.Context, Reload) error          { return nil }
func (noopController) Restart(context.Context) error                 { return nil }
func (noopController) Restore(context.Context) error                 { return nil }
func (noopController) Stop(context.Context) error                    { return nil }
func (noopController) Alive(context.Context) error                   { return nil }
func (noopController) Close()                                        {}
func rootAccount() account.Account                                   { return account.Account{Name: "root", Home: "/root"} }
