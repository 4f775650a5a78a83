// SPDX-License-Identifier: Apache-2.0

package service

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/nstest"
)

const port = 8881

func open(t *testing.T, spec Spec) *Process {
	t.Helper()
	if spec.Root == "" {
		spec.Root = "/"
	}
	if spec.PIDFile == "" {
		spec.PIDFile = filepath.Join(t.TempDir(), "fake.pid")
	}
	s, err := newProcess(spec)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestRestartStopsTheWholeTreeAndNothingElse(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := linkProgram(t)
	bystander := byHand(t, "", "/usr/bin/sleep", "1000") // in the same session and process group
	byHand(t, "", fake, "parent", fmt.Sprint(port))
	eventually(t, "started by hand", func() bool { return listens(port) && len(alive(t)) == 3 && stubborn(t) == 1 })
	before := alive(t)

	s := open(t, Spec{Start: []string{fake, "parent", fmt.Sprint(port)}, Port: port})
	began := time.Now()
	if err := s.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(began); took < grace || took > grace+busy {
		t.Errorf("took %s: what ignores TERM is killed after %s", took, grace)
	}
	eventually(t, "listens again", func() bool { return listens(port) && len(alive(t)) == 3 })
	for pid := range alive(t) {
		if _, old := before[pid]; old {
			t.Errorf("process %d survived", pid)
		}
	}
	if err := bystander.Process.Signal(syscall.Signal(0)); err != nil {
		t.Errorf("the bystander in the same process group: %v", err)
	}
	if err := s.Alive(t.Context()); err != nil {
		t.Error(err)
	}
}

// A service that has heard TERM and still delivers something is waited for.
func TestBusyProcessIsNotKilled(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake, delivered := linkProgram(t), filepath.Join(t.TempDir(), "delivered")
	s := open(t, Spec{Start: []string{fake, "busy", delivered}})
	if err := s.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "started", func() bool { return len(alive(t)) == 2 && stubborn(t) == 1 })
	if err := s.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(delivered); err != nil || len(alive(t)) > 0 {
		t.Errorf("killed before its end: %v; left: %v", err, alive(t))
	}
}

// stubborn counts the processes of the fake service that ignore TERM by now: they ignore USR1
// after it (proc(5), SigIgn), which none has from its parent.
func stubborn(t *testing.T) (count int) {
	t.Helper()
	for pid := range alive(t) {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // it may have ended
		if ignored, err := strconv.ParseUint(statusText(status, "SigIgn:"), 16, 64); err == nil && ignored&(1<<(syscall.SIGUSR1-1)) != 0 {
			count++
		}
	}
	return count
}

func TestOrphanedWorkerIsFoundByItsPort(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := linkProgram(t)
	parent := byHand(t, "", fake, "parent", fmt.Sprint(port))
	eventually(t, "started", func() bool { return listens(port) && len(alive(t)) == 3 })
	if err := parent.Process.Kill(); err != nil { // what HUP does to the verifier
		t.Fatal(err)
	}
	eventually(t, "parent gone", func() bool { return len(alive(t)) == 2 })

	s := open(t, Spec{Start: []string{fake, "worker", fmt.Sprint(port)}, Port: port})
	if err := s.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "listens again", func() bool { return listens(port) })
}

func TestOwnSessionIsStoppedEvenWhenItsLeaderDied(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := linkProgram(t)
	s := open(t, Spec{Start: []string{fake, "parent", fmt.Sprint(port)}, Port: port})
	if err := s.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "started", func() bool { return listens(port) && len(alive(t)) == 3 })
	started, err := s.running()
	if err != nil || len(started) != 1 {
		t.Fatalf("running: %v, %v", started, err)
	}
	members := tree{}
	if err := members.grow(started); err != nil || len(members) != 3 {
		t.Fatalf("tree of %d, %v; want 3", len(members), err)
	}
	if err := syscall.Kill(started[0].pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	eventually(t, "leader gone", func() bool { return len(alive(t)) == 2 })
	members = tree{}
	if err := members.grow(started); err != nil || len(members) != 3 {
		t.Errorf("tree of %d, %v; want leader and its session", len(members), err)
	}
}

func TestPIDFileThatMeansAnotherProcessIsIgnored(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := linkProgram(t)
	sleeper := byHand(t, "", "/usr/bin/sleep", "1000")
	named := byHand(t, "", fake, "stubborn")
	eventually(t, "started", func() bool { return len(alive(t)) == 1 })
	s := open(t, Spec{Start: []string{fake, "worker", fmt.Sprint(port)}, Port: port})
	for name, bend := range map[string]func(){
		"other program":      func() { writePID(t, s, sleeper.Process.Pid, 0o644) },
		"started afterwards": func() { writePID(t, s, named.Process.Pid, 0o644); age(t, s.spec.PIDFile) },
		"writable by others": func() { writePID(t, s, named.Process.Pid, 0o666) },
		"this process":       func() { writePID(t, s, os.Getpid(), 0o644) },
		"init":               func() { writePID(t, s, 1, 0o644) },
		"no such process":    func() { writePID(t, s, 4190000, 0o644) },
		"no number":          func() { writeFile(t, s.spec.PIDFile, "-1 x\n", 0o644) },
	} {
		bend()
		if p, ok := s.spec.fromPIDFile(); ok {
			t.Errorf("%s: process %d accepted", name, p.pid)
		}
	}
	writePID(t, s, named.Process.Pid, 0o644)
	if p, ok := s.spec.fromPIDFile(); !ok || p.pid != named.Process.Pid {
		t.Error("the right process is not accepted")
	}
}

func TestStrangerOnThePortIsLeftAlone(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	fake := linkProgram(t)
	_, err = newProcess(Spec{Root: "/", Start: []string{fake, "worker"}, Port: port})
	if err == nil || !strings.Contains(err.Error(), "is held by process") {
		t.Errorf("got %v", err)
	}
}

func TestStartBecomesTheUserAndKeepsTheLog(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake, root := linkProgram(t), t.TempDir()
	writeUsers(t, root)
	log := filepath.Join(root, "var/log/fake.log")
	writeFile(t, log, "older line\n", 0o600)
	s := open(t, Spec{Root: root, Start: []string{fake, "parent", fmt.Sprint(port)}, User: "keylime:tss", Log: "/var/log/fake.log", PIDFile: "/run/fake.pid", Port: port})
	if err := s.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "listens", func() bool { return listens(port) })
	text := readFile(t, log)
	if want := "older line\nuid 4711 gid 4713 groups [4714] environment 5 part parent\n"; text != want {
		t.Errorf("log is %q, want %q", text, want)
	}
	pidFile := filepath.Join(root, "run/fake.pid")
	info, err := os.Lstat(pidFile)
	if err != nil || info.Mode() != 0o644 || readFile(t, pidFile) != fmt.Sprintln(s.onlyProcess(t)) {
		t.Errorf("pid file: %v, %v, %q", info, err, readFile(t, pidFile))
	}
}

// onlyProcess is the number of the one process that runs.
func (s *Process) onlyProcess(t *testing.T) int {
	t.Helper()
	running, err := s.running()
	if err != nil || len(running) != 1 {
		t.Fatalf("running: %v, %v", running, err)
	}
	return running[0].pid
}

// A service that was started by hand, below sudo, fails with its new files and runs again afterwards.
func TestRestoreBringsBackWhatRan(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake, broken := linkProgram(t), filepath.Join(t.TempDir(), "broken")
	sudo := filepath.Join(filepath.Dir(fake), "sudo")
	copyFile(t, "/usr/bin/timeout", sudo)
	if err := os.Chmod(sudo, 0o755|os.ModeSetuid); err != nil {
		t.Fatal(err)
	}
	byHand(t, "", sudo, "1000", fake, "worker", fmt.Sprint(port))
	eventually(t, "started by hand", func() bool { return listens(port) })
	writeFile(t, broken, "", 0o600)
	s := open(t, Spec{Start: []string{fake, "worker", fmt.Sprint(port), broken}, Port: port})
	if err := s.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "ended", func() bool { return errors.Is(s.Alive(t.Context()), ErrNotRunning) })
	if err := s.Alive(t.Context()); !strings.Contains(err.Error(), "exit status 3") {
		t.Errorf("got %v, want the exit status", err)
	}
	if err := s.Restore(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "listens again", func() bool { return listens(port) })
}

// TestEnvironmentOfWhatRuns: names only, and after a restart those are gone.
func TestEnvironmentOfWhatRuns(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	t.Setenv("KEYLIME_VERIFIER_CONFIG", "/srv/secret.conf")
	fake := linkProgram(t)
	byHand(t, "", fake, "worker", fmt.Sprint(port))
	eventually(t, "started by hand", func() bool { return listens(port) })
	s := open(t, Spec{Start: []string{fake, "worker", fmt.Sprint(port)}, Port: port})
	if got := s.Environment(); !slices.Contains(got, "KEYLIME_VERIFIER_CONFIG=") || strings.Contains(fmt.Sprint(got), "secret") {
		t.Errorf("started by hand: %v", got)
	}
	if err := s.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "listens again", func() bool { return listens(port) })
	if got := s.Environment(); slices.Contains(got, "KEYLIME_VERIFIER_CONFIG=") {
		t.Errorf("restarted: %v", got)
	}
}

func TestRestoreLeavesNothingWhereNothingRan(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := linkProgram(t)
	s := open(t, Spec{Start: []string{fake, "worker", fmt.Sprint(port)}, Port: port})
	if err := s.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "listens", func() bool { return listens(port) })
	if err := s.Restore(t.Context()); err != nil {
		t.Fatal(err)
	}
	if left := alive(t); len(left) > 0 || listens(port) {
		t.Errorf("left: %v", left)
	}
}
