// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// process is a snapshot of /proc/PID/stat. The PID and the start time together identify the
// process, even if the PID is reused.
type process struct {
	pid, parent, session, threads int
	state                         string
	startTicks                    uint64 // start time, in clock ticks since boot
	flags                         uint   // the kernel's PF_* bits
}

// isZombie reports whether the process was a zombie or dead when it was read.
func (p process) isZombie() bool { return p.state == "Z" || p.state == "X" }

// pfExiting is the kernel's PF_EXITING.
const pfExiting = 0x4

// isExiting reports whether the process had begun to exit when it was read. /proc cannot identify
// such a process, even if it still holds its port. The kernel releases the command line and
// executable first, then the sockets, and then the namespaces.
func (p process) isExiting() bool { return p.isZombie() || p.flags&pfExiting != 0 }

// isExitingNow reads the process again, and reports whether it is exiting or has exited.
func (p process) isExitingNow() bool {
	current, err := readProcess(p.pid)
	if isInconclusive(err) {
		return false
	}
	return err != nil || current.startTicks != p.startTicks || current.isExiting()
}

// procPath returns the path of a file in the process's /proc directory.
func (p process) procPath(name string) string { return fmt.Sprintf("/proc/%d/%s", p.pid, name) }

func readProcess(pid int) (process, error) {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return process{}, err
	}
	stat, err := proc.Stat()
	return process{
		pid: pid, parent: stat.PPID, session: stat.Session, threads: stat.NumThreads,
		state: stat.State, startTicks: stat.Starttime, flags: stat.Flags,
	}, err
}

// isInconclusive reports whether an error from readProcess does not show whether the process
// exists, for example because omen-agent is out of file descriptors. A process that /proc hides
// (hidepid) counts as nonexistent.
func isInconclusive(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && errno != syscall.ENOENT && errno != syscall.ESRCH && !errors.Is(errno, fs.ErrPermission)
}

// readStrings returns the NUL-separated entries of cmdline or environ. It returns nothing if the
// process has exited.
func (p process) readStrings(name string) []string {
	text, _ := os.ReadFile(p.procPath(name)) //nolint:errcheck // the process has exited
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == 0 })
}

// maxCommandLength limits the length of a process name in messages, in bytes.
const maxCommandLength = 64

// displayName returns the base name of argv[0]. The name is truncated and sanitized, because the
// process controls it.
func (p process) displayName() string {
	arguments := p.readStrings("cmdline")
	if len(arguments) == 0 {
		return "?"
	}
	return termsafe.ShortLine(filepath.Base(arguments[0]), maxCommandLength)
}

// runsProgram reports whether program is the base name of the process's executable or of any of its
// arguments, as is the case for a script.
func (p process) runsProgram(program string) bool {
	if path, err := os.Readlink(p.procPath("exe")); err == nil && strings.TrimSuffix(filepath.Base(path), " (deleted)") == program {
		return true
	}
	return slices.ContainsFunc(p.readStrings("cmdline"), func(arg string) bool { return filepath.Base(arg) == program })
}

// ticksPerSecond is USER_HZ, 100 on every Linux that Go runs on.
const ticksPerSecond = 100

// startTime returns when the process started, rounded up to the next clock tick. It subtracts the
// process's age from the current time, because the boot time is only known to the second.
func (p process) startTime() (time.Time, error) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return time.Time{}, fmt.Errorf("read clock: %w", err)
	}
	age := time.Duration(now.Nano()) - time.Duration(p.startTicks+1)*(time.Second/ticksPerSecond)
	return time.Now().Add(-age), nil
}

// processID identifies a process by its PID and start time, so that a reused PID does not match.
type processID struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // start time, in clock ticks since boot
}

func processIDOf(pid int) processID {
	p, _ := readProcess(pid) //nolint:errcheck // the process has exited
	return processID{PID: pid, Start: p.startTicks}
}

func (id processID) alive() bool {
	p, err := readProcess(id.PID)
	if isInconclusive(err) {
		return true
	}
	return err == nil && !p.isZombie() && p.startTicks == id.Start
}

// signal sends a signal to the process. It uses a pidfd and compares the start time, so it never
// signals another process that has reused the PID.
func (p process) signal(signal unix.Signal) error {
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err == nil {
		defer unix.Close(fd)
	}
	if err != nil || processIDOf(p.pid).Start != p.startTicks {
		return fmt.Errorf("process %d: %w", p.pid, ErrNotRunning)
	}
	if err := unix.PidfdSendSignal(fd, signal, nil, 0); err != nil {
		return fmt.Errorf("signal process %d: %w", p.pid, err)
	}
	return nil
}

// statusField returns the value of a field in /proc/PID/status, or "" if the field is missing.
func statusField(status []byte, name string) string {
	for line := range strings.Lines(string(status)) {
		if text, found := strings.CutPrefix(line, name); found {
			return strings.TrimSpace(text)
		}
	}
	return ""
}

// errMixedIDs means that a process has not dropped its privileges permanently, and can still change
// its user or group.
var errMixedIDs = errors.New("runs with the privileges of more than one user")

// ids returns the UID and GID of a process. It returns errMixedIDs unless the real, effective,
// saved and file system IDs are all equal.
func (p process) ids() (uid, gid int, err error) {
	status, err := os.ReadFile(p.procPath("status"))
	if err != nil {
		return 0, 0, err
	}
	uids := slices.Compact(strings.Fields(statusField(status, "Uid:")))
	gids := slices.Compact(strings.Fields(statusField(status, "Gid:")))
	if len(uids) != 1 || len(gids) != 1 {
		return 0, 0, fmt.Errorf("process %d (%s) %w", p.pid, p.displayName(), errMixedIDs)
	}
	_, err = fmt.Sscan(uids[0]+" "+gids[0], &uid, &gid)
	return uid, gid, err
}

// trustedIDs is like ids, but also rejects a setuid or setgid program, because any user can choose the
// command line of such a program.
func (p process) trustedIDs() (uid, gid int, err error) {
	program, err := os.Stat(p.procPath("exe"))
	if err != nil {
		return 0, 0, err
	}
	if program.Mode()&(os.ModeSetuid|os.ModeSetgid) != 0 {
		return 0, 0, fmt.Errorf("process %d (%s) %w", p.pid, p.displayName(), errMixedIDs)
	}
	return p.ids()
}

// RunsAs returns the user of a service's main process, as identified by systemd or by a root-owned
// PID file. The user differs from [Controller.Account] if the service starts as root and then drops
// its privileges, as slapd does. RunsAs returns false if the service is not running, its main
// process is unknown, or that process can still change its user.
func RunsAs(ctx context.Context, c Controller, users account.Database) (account.Account, bool) {
	pid := mainPID(ctx, c)
	uid, gid, err := process{pid: pid}.ids()
	if err != nil || mainPID(ctx, c) != pid { // read the PID again in case it was reused
		return account.Account{}, false
	}
	return users.ByUID(uid, gid), true
}

// mainPID returns the PID of a service's main process, or 0 if it is unknown.
func mainPID(ctx context.Context, c Controller) int {
	if reloadOnly, ok := c.(*ReloadOnly); ok {
		p, _ := reloadOnly.spec.fromPIDFile()
		return p.pid
	}
	properties, _ := unitProperties(ctx, c) //nolint:errcheck // the PID is 0 on error
	return int(propertyValue[uint32](properties, "MainPID"))
}

// Limits for validating a PID file.
const (
	maxPIDFileSize = 64              // size limit of a PID file, in bytes
	startTimeSlack = 2 * time.Second // tolerance for rounding in the timestamps
)

// fromPIDFile returns the process named in the PID file, which must be writable only by root. The
// process must run the service's program. It must also have started before the file was written,
// because otherwise the PID has been reused.
func (s Spec) fromPIDFile() (process, bool) {
	p, err := s.readPIDFile()
	return p, err == nil
}

// oldPIDFileHint names the clock, because a process's start time is computed from the current time, while
// a file keeps the time at which it was written.
const oldPIDFileHint = "the PID file seems older than its process, as happens after the clock has jumped forward. " +
	"Restart the service, so that it writes the file again"

// readPIDFile is like fromPIDFile, but returns [ErrNotRunning], with a hint if only the file's age is wrong.
func (s Spec) readPIDFile() (process, error) {
	text, info, readErr := safefs.ReadFileChecked(filepath.Join(s.Root, s.PIDFile), maxPIDFileSize, checkRootOwned)
	pid, parseErr := strconv.Atoi(strings.TrimSpace(string(text)))
	if readErr != nil || parseErr != nil {
		return process{}, ErrNotRunning
	}
	p, err := readProcess(pid)
	if err != nil || p.isZombie() || isProtected(p) || !p.runsProgram(s.Program) {
		return process{}, ErrNotRunning
	}
	started, err := p.startTime()
	if err != nil {
		return process{}, ErrNotRunning
	}
	if started.After(info.ModTime().Add(startTimeSlack)) {
		return process{}, errhint.Errorf(oldPIDFileHint, "%w", ErrNotRunning)
	}
	return p, nil
}

func checkRootOwned(info fs.FileInfo) error { return safefs.CheckRootOwned(info.Name(), info) }

// isProtected reports whether p is init or omen-agent itself, which must never be treated as part
// of a service.
func isProtected(p process) bool { return p.pid == 1 || p.pid == os.Getpid() }

// checkProgram returns an error unless command starts with the absolute path of an executable file.
// key names the setting in the error.
func checkProgram(key string, command []string) error {
	if !filepath.IsAbs(command[0]) {
		return errhint.Errorf("use the full path", "%s = %q: not an absolute path", key, command[0])
	}
	info, err := os.Stat(command[0])
	if err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	if !info.Mode().IsRegular() || info.Mode().Perm()&0o111 == 0 {
		return fmt.Errorf("%s = %q: not executable", key, command[0])
	}
	return nil
}

// detachedCommand returns a command that outlives omen-agent and its terminal, because it has no
// context and runs in its own session. If log is nil, the output is discarded.
func detachedCommand(argv []string, user account.Account, log *os.File) *exec.Cmd {
	command := &exec.Cmd{Path: argv[0], Args: argv, Dir: "/", Env: commandEnv(user), SysProcAttr: &syscall.SysProcAttr{Setsid: true}}
	if log != nil {
		command.Stdout = log
		command.Stderr = log
	}
	return command
}

// commandEnv returns the complete environment for a command. Nothing is inherited from omen-agent.
func commandEnv(acct account.Account) []string {
	return []string{
		"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"LANG=C.UTF-8",
		"HOME=" + acct.Home,
		"USER=" + acct.Name,
		"LOGNAME=" + acct.Name,
	}
}
