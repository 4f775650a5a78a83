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

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// process is one process, identified by number and start time together.
type process struct {
	pid, parent, session, threads int
	state                         string
	startTicks                    uint64 // clock ticks since boot
	flags                         uint   // the kernel's PF_* bits
}

// isZombie reports whether the process does no work any more.
func (p process) isZombie() bool { return p.state == "Z" || p.state == "X" }

// pfExiting is the kernel's PF_EXITING.
const pfExiting = 0x4

// exiting reports whether the process had begun to exit when it was read. The kernel releases its
// command line and executable before its sockets, and then its namespaces, so /proc no longer
// identifies it.
func (p process) exiting() bool { return p.isZombie() || p.flags&pfExiting != 0 }

// exitedSince reads the process again, and reports whether it is exiting or has exited.
func (p process) exitedSince() bool {
	current, err := readProcess(p.pid)
	if isInconclusive(err) {
		return false
	}
	return err != nil || current.startTicks != p.startTicks || current.exiting()
}

// procPath is what the kernel tells of the process.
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

// isInconclusive reports whether an error of readProcess leaves open if the process exists, as a lack
// of file descriptors does. A process that /proc hides (hidepid) counts as not existing.
func isInconclusive(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && errno != syscall.ENOENT && errno != syscall.ESRCH && !errors.Is(errno, fs.ErrPermission)
}

// readStrings returns the entries of cmdline or environ, none for a process that has ended.
func (p process) readStrings(name string) []string {
	text, _ := os.ReadFile(p.procPath(name)) //nolint:errcheck // it has ended
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == 0 })
}

// maxCommandLength bounds what is shown of a process's name, in bytes.
const maxCommandLength = 64

// displayName is the name of the process, which chose it itself.
func (p process) displayName() string {
	arguments := p.readStrings("cmdline")
	if len(arguments) == 0 {
		return "?"
	}
	return termsafe.Short(filepath.Base(arguments[0]), maxCommandLength)
}

// runsProgram reports whether the process runs the program, or has it as a word of its command line,
// as a script has.
func (p process) runsProgram(program string) bool {
	if path, err := os.Readlink(p.procPath("exe")); err == nil && strings.TrimSuffix(filepath.Base(path), " (deleted)") == program {
		return true
	}
	return slices.ContainsFunc(p.readStrings("cmdline"), func(arg string) bool { return filepath.Base(arg) == program })
}

// ticksPerSecond is USER_HZ, 100 on every Linux that Go runs on.
const ticksPerSecond = 100

// startTime is when the process began, never too early: by its age, since the time of the boot is
// known to the second only.
func (p process) startTime() (time.Time, error) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return time.Time{}, fmt.Errorf("read clock: %w", err)
	}
	age := time.Duration(now.Nano()) - time.Duration(p.startTicks+1)*(time.Second/ticksPerSecond)
	return time.Now().Add(-age), nil
}

// processID is a process, and no later one of that number.
type processID struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // clock ticks since boot
}

func identify(pid int) processID {
	p, _ := readProcess(pid) //nolint:errcheck // it has ended
	return processID{PID: pid, Start: p.startTicks}
}

func (id processID) alive() bool {
	p, err := readProcess(id.PID)
	if isInconclusive(err) {
		return true
	}
	return err == nil && !p.isZombie() && p.startTicks == id.Start
}

// signal sends a signal to this process, and never to a later one with its number.
func (p process) signal(signal unix.Signal) error {
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err == nil {
		defer unix.Close(fd)
	}
	if err != nil || identify(p.pid).Start != p.startTicks {
		return fmt.Errorf("process %d: %w", p.pid, ErrNotRunning)
	}
	if err := unix.PidfdSendSignal(fd, signal, nil, 0); err != nil {
		return fmt.Errorf("signal process %d: %w", p.pid, err)
	}
	return nil
}

// statusField is a line of /proc/PID/status, "" where this kernel does not have it.
func statusField(status []byte, name string) string {
	for line := range strings.Lines(string(status)) {
		if text, found := strings.CutPrefix(line, name); found {
			return strings.TrimSpace(text)
		}
	}
	return ""
}

// errMixedIDs means that a process can still change its user or group.
var errMixedIDs = errors.New("runs with the rights of more than one user")

// ids returns user and group of a process. Its real, effective, saved and file system IDs must agree.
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

// owner is ids, and also refuses a setuid program: any user can choose its command line.
func (p process) owner() (uid, gid int, err error) {
	program, err := os.Stat(p.procPath("exe"))
	if err != nil {
		return 0, 0, err
	}
	if program.Mode()&(os.ModeSetuid|os.ModeSetgid) != 0 {
		return 0, 0, fmt.Errorf("process %d (%s) %w", p.pid, p.displayName(), errMixedIDs)
	}
	return p.ids()
}

// RunsAs returns the user of a service's main process, which systemd names, or a pid file of
// root's. It is another one than Account where a service starts as root and then becomes its own
// user, as slapd does. False means that the service does not run, or that its process is not known,
// or can become another user yet.
func RunsAs(ctx context.Context, c Controller, users account.Book) (account.Account, bool) {
	pid := mainPID(ctx, c)
	uid, gid, err := process{pid: pid}.ids()
	if err != nil || mainPID(ctx, c) != pid { // the number may have been reused in between
		return account.Account{}, false
	}
	return users.ByUID(uid, gid), true
}

// mainPID is the number of a service's main process, 0 for none.
func mainPID(ctx context.Context, c Controller) int {
	if reloadOnly, ok := c.(*Told); ok {
		p, _ := reloadOnly.spec.fromPIDFile()
		return p.pid
	}
	properties, _ := unitProperties(ctx, c) //nolint:errcheck // then it is not known
	return int(propertyValue[uint32](properties, "MainPID"))
}

// What pid files are held against.
const (
	maxPIDFileSize = 64              // bytes
	startTimeSlack = 2 * time.Second // covers the rounding of times
)

// fromPIDFile returns the process in the pid file. It must run the program, and must have started
// before the file was written: otherwise its number was reused.
func (s Spec) fromPIDFile() (process, bool) {
	text, info, readErr := safefs.ReadVetted(filepath.Join(s.Root, s.PIDFile), maxPIDFileSize, checkRootOwned)
	pid, parseErr := strconv.Atoi(strings.TrimSpace(string(text)))
	if readErr != nil || parseErr != nil {
		return process{}, false
	}
	p, err := readProcess(pid)
	if err != nil || p.isZombie() || isProtected(p) || !p.runsProgram(s.Program) {
		return process{}, false
	}
	if started, err := p.startTime(); err != nil || started.After(info.ModTime().Add(startTimeSlack)) {
		return process{}, false
	}
	return p, true
}

func checkRootOwned(info fs.FileInfo) error { return safefs.OwnedByRoot(info.Name(), info) }

// isProtected keeps this process and the init process out of every tree.
func isProtected(p process) bool { return p.pid == 1 || p.pid == os.Getpid() }

// checkProgram refuses a command that is not the full path of an executable file.
func checkProgram(key string, command []string) error {
	if !filepath.IsAbs(command[0]) {
		return errhint.Errorf("give the full path", "%s = %q: not an absolute path", key, command[0])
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

// detachedCommand prepares a command that outlives us and our terminal: it has no context, and a session
// of its own. A nil log discards its output.
func detachedCommand(argv []string, user account.Account, log *os.File) *exec.Cmd {
	command := &exec.Cmd{Path: argv[0], Args: argv, Dir: "/", Env: commandEnv(user), SysProcAttr: &syscall.SysProcAttr{Setsid: true}}
	if log != nil {
		command.Stdout, command.Stderr = log, log
	}
	return command
}

// commandEnv returns the whole environment of a command; it inherits none of ours.
func commandEnv(acct account.Account) []string {
	return []string{
		"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"LANG=C.UTF-8",
		"HOME=" + acct.Home,
		"USER=" + acct.Name,
		"LOGNAME=" + acct.Name,
	}
}
