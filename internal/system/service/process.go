// SPDX-License-Identifier: Apache-2.0

package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// Process is a [Controller] for a service that has no unit and is started by a configured command.
type Process struct {
	spec       Spec // spec.Program identifies the service in the process list
	runAs      account.Account
	restarted  bool
	wasRunning bool         // whether the service ran before the first Restart
	child      *child       // the most recently started process, if any
	stopping   *termination // nil unless a stop was interrupted
}

// child is a process that omen-agent started. Its exit field is nil while it runs.
type child struct {
	exit atomic.Pointer[os.ProcessState]
}

func newProcess(spec Spec) (*Process, error) {
	if err := checkProgram("start", spec.Start); err != nil {
		return nil, err
	}
	name, err := programName(spec.Start)
	if err != nil {
		return nil, err
	}
	spec.Program = name
	spec.PIDFile = cmp.Or(spec.PIDFile, "/run/omen-agent/"+name+".pid")
	s := &Process{spec: spec}
	s.runAs, err = s.lookUpAccount()
	return s, err
}

// wrapperPrograms lists programs that only launch another program.
var wrapperPrograms = []string{"env", "nice", "ionice", "nohup", "setpriv", "sh", "bash", "perl"}

// programName returns the name that identifies a start command in the process list. It skips
// wrappers, interpreters, options and variable assignments.
func programName(start []string) (string, error) {
	for _, arg := range start {
		base := filepath.Base(arg)
		isWrapper := slices.Contains(wrapperPrograms, base) || strings.HasPrefix(base, "python")
		if !isWrapper && !strings.HasPrefix(arg, "-") && !strings.Contains(arg, "=") {
			return base, nil
		}
	}
	return "", fmt.Errorf("start = %q names no program", start)
}

// lookUpAccount returns the user to run the service as. It tries the configured user, the user of
// the running process, and the default user, in that order.
//
// A running process is accepted only if it belongs to root, the caller or the default user. The
// returned user gets the private key, and any local user could listen on the free port under the
// service's name.
func (s *Process) lookUpAccount() (account.Account, error) {
	users := account.ForRoot(s.spec.Root)
	if s.spec.User != "" {
		return users.Find(s.spec.User)
	}
	defaultUser, defaultErr := users.Find(cmp.Or(s.spec.Default, fmt.Sprintf("%d:%d", os.Geteuid(), os.Getegid())))
	running, lookupErr := s.findRunningFast()
	for _, p := range running {
		uid, gid, err := p.trustedIDs()
		isDefaultUser := defaultErr == nil && uid == defaultUser.UID
		isExpectedUser := uid == 0 || uid == os.Geteuid() || isDefaultUser
		if err == nil && isExpectedUser {
			return users.ByUID(uid, gid), nil
		}
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ESRCH) { // ENOENT and ESRCH mean that the process has just exited
			if err == nil {
				err = fmt.Errorf("process %d (%s) runs as unexpected user %d", p.pid, s.spec.Program, uid)
			}
			lookupErr = errhint.Errorf("set user in [certificate.service], or stop the process", "%w", err)
		}
	}
	return defaultUser, cmp.Or(lookupErr, defaultErr)
}

// findRunningFast is like findRunning, but skips the slow search by port if the PID file is valid.
func (s *Process) findRunningFast() ([]process, error) {
	if p, ok := s.spec.fromPIDFile(); ok {
		return []process{p}, nil
	}
	return s.findRunning()
}

// findRunning returns the service's top-level processes: the process in the PID file, and the
// ancestors of the listeners on its port. Another program on the port is an error only if the
// service is not running, because the two may listen on different addresses.
func (s *Process) findRunning() ([]process, error) {
	portListeners, err := listeners(s.spec.Port)
	if err != nil {
		return nil, err
	}
	return s.findTopLevelProcesses(portListeners)
}

// findTopLevelProcesses implements findRunning for a given list of the port's listeners, which may have
// exited since the list was read.
func (s *Process) findTopLevelProcesses(portListeners []process) ([]process, error) {
	var roots []process
	if p, ok := s.spec.fromPIDFile(); ok {
		roots = append(roots, p)
	}
	var conflictErr error
	for _, listener := range portListeners {
		root, ok := topAncestor(listener, s.spec.Program)
		if !ok {
			// A listener that is exiting is not a conflict. Check for that after inspecting the
			// listener, because it may start to exit in between.
			err := s.portConflictError(listener)
			if !listener.isExitingNow() {
				conflictErr = err
			}
		} else if !slices.ContainsFunc(roots, func(p process) bool { return p.pid == root.pid }) {
			roots = append(roots, root)
		}
	}
	if len(roots) == 0 {
		return nil, conflictErr
	}
	return roots, nil
}

// portConflictError returns the error for an unrelated program that listens on the service's port.
func (s *Process) portConflictError(p process) error {
	if !p.sharesAgentNamespaces() {
		return errhint.Errorf(containerHint(s.spec.Program),
			"port %d is held by process %d (%s), which runs in other namespaces, probably in a container", s.spec.Port, p.pid, p.displayName())
	}
	return errhint.Errorf("stop the process, or correct start or probe in [certificate.service]",
		"port %d is held by process %d (%s), which is not %s", s.spec.Port, p.pid, p.displayName(), s.spec.Program)
}

// containerHint returns the hint for a port that a container holds. Keylime's profiles refuse reload,
// so their hints must not suggest it.
func containerHint(program string) string {
	switch program {
	case "keylime_verifier", "keylime_registrar":
		return `stop the process. Alternatively, give the container a unit, and remove start. See "Run Keylime's servers in containers" in the manual (keylime-containers.md)`
	case "keylime_agent", "keylime_push_model_agent":
		return "run the Keylime agent on the host, because Omen cannot manage it in a container"
	}
	return "stop the process. Alternatively, set reload in [certificate.service] to a command that restarts it or its container, and remove start"
}

// isTrusted reports whether a process belongs to root or to the service's user.
func (s *Process) isTrusted(p process) bool {
	uid, _, err := p.trustedIDs()
	return err == nil && (uid == 0 || uid == s.runAs.UID)
}

// Name returns the path of the start command.
func (s *Process) Name() string { return s.spec.Start[0] }

// Account returns the user that Restart starts the service as.
func (s *Process) Account() account.Account { return s.runAs }

// Environment returns the environment that Restart passes to the service. It adds the names of the
// running process's variables, which a restart would drop, but omits their values because they may
// be secret.
func (s *Process) Environment() []string {
	env := commandEnv(s.runAs)
	running, _ := s.findRunningFast() //nolint:errcheck // a port conflict is irrelevant here
	for _, p := range running {
		trusted := s.isTrusted(p)
		for _, variable := range p.readStrings("environ") {
			if name, _, found := strings.Cut(variable, "="); found && trusted {
				env = append(env, name+"=")
			}
		}
	}
	pins, _ := s.guardEnvironment() //nolint:errcheck // Restart reports the error
	return append(env, pins...)
}

// Executables returns the path of the start command, followed by the executables of the running
// processes.
func (s *Process) Executables() []string {
	paths := []string{s.spec.Start[0]}
	running, _ := s.findRunningFast() //nolint:errcheck // a port conflict is irrelevant here
	for _, p := range running {
		if path, err := os.Readlink(p.procPath("exe")); err == nil {
			paths = append(paths, path)
		}
	}
	return paths
}

// Startable checks that the service's user can execute the start command, that no unrelated program
// blocks the port, that the security label can be applied, and that the log can be opened.
func (s *Process) Startable(context.Context, []string) error {
	if err := s.checkStart(); err != nil {
		return fmt.Errorf("%w: %w", ErrCannotStart, err)
	}
	return nil
}

func (s *Process) checkStart() error {
	if err := checkProgram("start", s.spec.Start); err != nil {
		return err
	}
	if err := checkExecutable("/", s.runAs, s.spec.Start[0]); err != nil {
		return err
	}
	running, err := s.findRunningFast()
	if err != nil {
		return err
	}
	if err := s.currentLabel(running).check(); err != nil {
		return err
	}
	log, err := openLog(s.logPath())
	log.Close() // safe to call on a nil file
	return err
}

// Since returns the start time of the service's oldest top-level process. The oldest counts because
// an orphaned worker still uses the files that its parent read.
func (s *Process) Since(context.Context) (time.Time, error) {
	running, err := s.findRunning()
	if err != nil {
		return time.Time{}, err
	}
	if len(running) == 0 {
		return time.Time{}, s.notRunningError()
	}
	return slices.MinFunc(running, func(a, b process) int { return cmp.Compare(a.startTicks, b.startTicks) }).startTime()
}

func (s *Process) notRunningError() error { return fmt.Errorf("%s: %w", s.spec.Program, ErrNotRunning) }

// Started always returns false, because only units have start jobs.
func (s *Process) Started(context.Context, MonotonicTime) (bool, error) { return false, nil }

// Reload reloads the service with a command or a signal. It calls Restart instead if reload is zero
// or the service is not running.
func (s *Process) Reload(ctx context.Context, reload Reload) error {
	if err := reload.check(s.spec.Program); err != nil {
		return err
	}
	running, err := s.findRunningFast()
	if err != nil {
		return err
	}
	if reload.IsZero() || len(running) == 0 {
		return s.Restart(ctx)
	}
	return (&ReloadOnly{spec: s.spec}).Reload(ctx, reload)
}

// Restart stops the service and runs the configured start command with the service's previous
// security label. It never reuses the command line or environment of the old process, because that
// process controls both.
func (s *Process) Restart(ctx context.Context) error {
	if err := s.finishStop(ctx); err != nil {
		return err
	}
	if err := prepareStart(ctx, s.spec.Guard, s); err != nil {
		return err
	}
	running, err := s.findRunning()
	if err != nil {
		return err
	}
	label := s.currentLabel(running)
	if err := label.check(); err != nil {
		return fmt.Errorf("%s: %w", s.spec.Program, err)
	}
	if !s.restarted {
		s.restarted = true
		s.wasRunning = len(running) > 0
	}
	if err := s.stop(ctx, running); err != nil {
		return err
	}
	return s.start(ctx, label)
}

// Restore restarts the service if it ran before the first Restart, and stops it otherwise.
func (s *Process) Restore(ctx context.Context) error {
	switch {
	case s.wasRunning:
		return s.Restart(ctx)
	case s.restarted:
		return s.Stop(ctx)
	}
	return nil
}

// Stop terminates all processes of the service.
func (s *Process) Stop(ctx context.Context) error {
	if err := s.finishStop(ctx); err != nil {
		return err
	}
	running, err := s.findRunning()
	if err != nil {
		return err
	}
	return s.stop(ctx, running)
}

func (s *Process) stop(ctx context.Context, running []process) error {
	s.child = nil
	if len(running) > 0 {
		if err := s.saveLabel(s.currentLabel(running)); err != nil {
			return err
		}
		var err error
		if s.stopping, err = terminate(running); err != nil {
			return err
		}
		if err := s.finishStop(ctx); err != nil {
			return err
		}
		if err := s.checkStopped(); err != nil {
			return err
		}
	}
	return safefs.IgnoreNotExist(os.Remove(filepath.Join(s.spec.Root, s.spec.PIDFile)))
}

// finishStop waits for the processes that have been told to stop, if there are any.
func (s *Process) finishStop(ctx context.Context) error {
	if s.stopping == nil {
		return nil
	}
	if err := s.stopping.finish(ctx); err != nil {
		return err
	}
	s.stopping = nil
	return nil
}

// checkStopped returns an error if a supervisor has started the service again. It ignores other
// programs on the port, because they may listen on a different address. A real conflict makes the
// next start fail instead.
func (s *Process) checkStopped() error {
	remaining, err := listeners(s.spec.Port)
	for _, p := range remaining {
		if uid, _, err := p.trustedIDs(); err == nil && uid == s.runAs.UID && p.runsProgram(s.spec.Program) && p.sharesAgentNamespaces() {
			return fmt.Errorf("port %d is still taken by process %d after %s was stopped", s.spec.Port, p.pid, s.spec.Program)
		}
	}
	return err
}

// start starts the command and writes the PID file.
func (s *Process) start(ctx context.Context, l securityLabel) error {
	pins, err := s.guardEnvironment()
	if err != nil {
		return err
	}
	log, err := openLog(s.logPath())
	if err != nil {
		return err
	}
	defer log.Close() // safe to call on a nil file
	command := detachedCommand(s.spec.Start, s.runAs, log)
	command.Env = append(command.Env, pins...)
	started := new(child)
	command.SysProcAttr.Credential = credential(s.runAs)
	if err := l.confine(command.Start); err != nil {
		return fmt.Errorf("start %s: %w", s.Name(), err)
	}
	pid := command.Process.Pid
	pidFile := filepath.Join(s.spec.Root, s.spec.PIDFile)
	err = writePIDFile(pidFile, pid) // do not return on error: the process must still be reaped
	if hasSystemd(s.spec.Root) {
		moveToScope(ctx, s.Name(), pid) // must precede Wait, after which the PID can be reused
	}
	s.child = started
	go func() {
		_ = command.Wait() // the exit status is read from ProcessState below
		started.exit.Store(command.ProcessState)
	}()
	return err
}

func writePIDFile(path string, pid int) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return safefs.WriteFile(path, fmt.Appendln(nil, pid), 0o644)
}

// credential returns the credentials for a child process. It returns nil if an unprivileged caller
// starts the child as itself.
func credential(acct account.Account) *syscall.Credential {
	if acct.UID == os.Geteuid() && os.Geteuid() != 0 {
		return nil
	}
	groups := make([]uint32, 0, len(acct.Groups))
	for _, group := range acct.Groups {
		groups = append(groups, uint32(group))
	}
	return &syscall.Credential{Uid: uint32(acct.UID), Gid: uint32(acct.GID), Groups: groups}
}

func (s *Process) logPath() string {
	if s.spec.Log == "" {
		return ""
	}
	return filepath.Join(s.spec.Root, s.spec.Log)
}

// openLog opens a log file for appending, or returns nil if path is empty. The service's user may
// own the directory, so openLog rejects symlinks anywhere in the path, hard links, and anything
// that is not a regular file.
func openLog(path string) (*os.File, error) {
	if path == "" {
		return nil, nil
	}
	dir, err := safefs.OpenNoSymlinks(filepath.Dir(path))
	if errors.Is(err, unix.ELOOP) {
		return nil, errhint.Errorf("use a path without symlinks", "open log %s: the path contains a symlink", path)
	}
	if err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}
	defer dir.Close()
	return dir.OpenAppend(filepath.Base(path), 0o640)
}

// Alive returns an error if the process that Restart started has exited. If there is no such
// process, it searches the process list.
func (s *Process) Alive(context.Context) error {
	if s.child == nil {
		running, err := s.findRunningFast()
		if err != nil {
			return err
		}
		if len(running) == 0 {
			return s.notRunningError()
		}
	} else if exit := s.child.exit.Load(); exit != nil {
		hint := "start the service by hand and read its output, or set log in [certificate.service]"
		if s.spec.Log != "" {
			hint = "read the end of " + s.logPath()
		}
		return errhint.Errorf(hint, "%w: %s", s.notRunningError(), exit)
	}
	return nil
}

// Close does nothing.
func (s *Process) Close() {}
