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
	start                         uint64 // clock ticks since boot
	flags                         uint   // the kernel's PF_* bits
}

// gone reports whether the process does no work any more.
func (p process) gone() bool { return p.state == "Z" || p.state == "X" }

// pfExiting is the kernel's PF_EXITING.
const pfExiting = 0x4

// exiting reports whether the process had begun to exit when it was read. The kernel releases its
// command line and executable before its sockets, and then its namespaces, so /proc no longer
// identifies it.
func (p process) exiting() bool { return p.gone() || p.flags&pfExiting != 0 }

// exitedSince reads the process again, and reports whether it is exiting or has exited.
func (p process) exitedSince() bool {
	now, err := readProcess(p.pid)
	if stateUnknown(err) {
		return false
	}
	return err != nil || now.start != p.start || now.exiting()
}

// file is what the kernel tells of the process.
func (p process) file(name string) string { return fmt.Sprintf("/proc/%d/%s", p.pid, name) }

func readProcess(pid int) (process, error) {
	found, err := procfs.NewProc(pid)
	if err != nil {
		return process{}, err
	}
	stat, err := found.Stat()
	return process{
		pid: pid, parent: stat.PPID, session: stat.Session, threads: stat.NumThreads,
		state: stat.State, start: stat.Starttime, flags: stat.Flags,
	}, err
}

// stateUnknown reports whether an error of readProcess leaves open if the process exists, as a lack
// of file descriptors does. A process that /proc hides (hidepid) counts as not existing.
func stateUnknown(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && errno != syscall.ENOENT && errno != syscall.ESRCH && !errors.Is(errno, fs.ErrPermission)
}

// texts returns the entries of cmdline or environ, none for a process that has ended.
func (p process) texts(name string) []string {
	text, _ := os.ReadFile(p.file(name)) //nolint:errcheck // it has ended
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == 0 })
}

// maxCommand bounds what is shown of a process's name, in bytes.
const maxCommand = 64

// command is the name of the process, which chose it itself.
func (p process) command() string {
	arguments := p.texts("cmdline")
	if len(arguments) == 0 {
		return "?"
	}
	return termsafe.Short(filepath.Base(arguments[0]), maxCommand)
}

// names reports whether the process runs the program, or has it as a word of its command line,
// as a script has.
func (p process) names(program string) bool {
	if path, err := os.Readlink(p.file("exe")); err == nil && strings.TrimSuffix(filepath.Base(path), " (deleted)") == program {
		return true
	}
	return slices.ContainsFunc(p.texts("cmdline"), func(word string) bool { return filepath.Base(word) == program })
}

// ticksPerSecond is USER_HZ, 100 on every Linux that Go runs on.
const ticksPerSecond = 100

// started is when the process began, never too early: by its age, since the time of the boot is
// known to the second only.
func (p process) started() (time.Time, error) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return time.Time{}, fmt.Errorf("read clock: %w", err)
	}
	ago := time.Duration(now.Nano()) - time.Duration(p.start+1)*(time.Second/ticksPerSecond)
	return time.Now().Add(-ago), nil
}

// identity is a process, and no later one of that number.
type identity struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // clock ticks since boot
}

func identify(pid int) identity {
	p, _ := readProcess(pid) //nolint:errcheck // it has ended
	return identity{PID: pid, Start: p.start}
}

func (i identity) alive() bool {
	p, err := readProcess(i.PID)
	if stateUnknown(err) {
		return true
	}
	return err == nil && !p.gone() && p.start == i.Start
}

// signal sends a signal to this process, and never to a later one with its number.
func (p process) signal(signal unix.Signal) error {
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err == nil {
		defer unix.Close(fd)
	}
	if err != nil || identify(p.pid).Start != p.start {
		return fmt.Errorf("process %d: %w", p.pid, ErrNotRunning)
	}
	if err := unix.PidfdSendSignal(fd, signal, nil, 0); err != nil {
		return fmt.Errorf("signal process %d: %w", p.pid, err)
	}
	return nil
}

// statusText is a line of /proc/PID/status, "" where this kernel does not have it.
func statusText(status []byte, name string) string {
	for line := range strings.Lines(string(status)) {
		if text, found := strings.CutPrefix(line, name); found {
			return strings.TrimSpace(text)
		}
	}
	return ""
}

// errMixed means that a process can still change its user or group.
var errMixed = errors.New("runs with the rights of more than one user")

// ids returns user and group of a process. Its real, effective, saved and file system IDs must agree.
func (p process) ids() (uid, gid int, err error) {
	status, err := os.ReadFile(p.file("status"))
	if err != nil {
		return 0, 0, err
	}
	uids := slices.Compact(strings.Fields(statusText(status, "Uid:")))
	gids := slices.Compact(strings.Fields(statusText(status, "Gid:")))
	if len(uids) != 1 || len(gids) != 1 {
		return 0, 0, fmt.Errorf("process %d (%s) %w", p.pid, p.command(), errMixed)
	}
	_, err = fmt.Sscan(uids[0]+" "+gids[0], &uid, &gid)
	return uid, gid, err
}

// owner is ids, and also refuses a setuid program: any user can choose its command line.
func (p process) owner() (uid, gid int, err error) {
	program, err := os.Stat(p.file("exe"))
	if err != nil {
		return 0, 0, err
	}
	if program.Mode()&(os.ModeSetuid|os.ModeSetgid) != 0 {
		return 0, 0, fmt.Errorf("process %d (%s) %w", p.pid, p.command(), errMixed)
	}
	return p.ids()
}

// RunsAs returns the user of a service's main process, which systemd names, or a pid file of
// root's. It is another one than Account where a service starts as root and then becomes its own
// user, as slapd does. False means that the service does not run, or that its process is not known,
// or can become another user yet.
func RunsAs(ctx context.Context, c Controller, book account.Book) (account.Account, bool) {
	pid := mainProcess(ctx, c)
	uid, gid, err := process{pid: pid}.ids()
	if err != nil || mainProcess(ctx, c) != pid { // the number may have been reused in between
		return account.Account{}, false
	}
	return book.ByUID(uid, gid), true
}

// mainProcess is the number of a service's main process, 0 for none.
func mainProcess(ctx context.Context, c Controller) int {
	if told, is := c.(*Told); is {
		p, _ := told.spec.fromPIDFile()
		return p.pid
	}
	properties, _ := propertiesOf(ctx, c) //nolint:errcheck // then it is not known
	return int(of[uint32](properties, "MainPID"))
}

// What pid files are held against.
const (
	maxPIDFile = 64              // bytes
	bootSlack  = 2 * time.Second // covers the rounding of times
)

// fromPIDFile returns the process in the pid file. It must run the program, and must have started
// before the file was written: otherwise its number was reused.
func (s Spec) fromPIDFile() (process, bool) {
	text, info, errFile := safefs.ReadVetted(filepath.Join(s.Root, s.PIDFile), maxPIDFile, onlyRootWrites)
	pid, errNumber := strconv.Atoi(strings.TrimSpace(string(text)))
	if errFile != nil || errNumber != nil {
		return process{}, false
	}
	found, err := readProcess(pid)
	if err != nil || found.gone() || protected(found) || !found.names(s.Program) {
		return process{}, false
	}
	if started, err := found.started(); err != nil || started.After(info.ModTime().Add(bootSlack)) {
		return process{}, false
	}
	return found, true
}

func onlyRootWrites(info fs.FileInfo) error { return safefs.OwnedByRoot(info.Name(), info) }

// protected keeps this process and the init process out of every tree.
func protected(p process) bool { return p.pid == 1 || p.pid == os.Getpid() }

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

// detached prepares a command that outlives us and our terminal: it has no context, and a session
// of its own. A nil log discards its output.
func detached(words []string, user account.Account, log *os.File) *exec.Cmd {
	command := &exec.Cmd{Path: words[0], Args: words, Dir: "/", Env: environment(user), SysProcAttr: &syscall.SysProcAttr{Setsid: true}}
	if log != nil {
		command.Stdout, command.Stderr = log, log
	}
	return command
}

// environment returns the whole environment of a command; it inherits none of ours.
func environment(who account.Account) []string {
	return []string{
		"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"LANG=C.UTF-8",
		"HOME=" + who.Home,
		"USER=" + who.Name,
		"LOGNAME=" + who.Name,
	}
}
