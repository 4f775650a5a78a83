// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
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

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/wait"
)

const testPort = 8881

func newTestProcess(t *testing.T, spec Spec) *Process {
	t.Helper()
	if spec.Root == "" {
		spec.Root = "/"
	}
	if spec.PIDFile == "" {
		spec.PIDFile = filepath.Join(t.TempDir(), "fake.pid")
	}
	s, err := newProcess(spec)
	must.OK(t, err)
	return s
}

func TestRestartStopsOnlyServiceProcessTree(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := installFake(t)
	bystander := startManually(t, "", "/usr/bin/sleep", "1000") // shares the service's session and process group
	startManually(t, "", fake, "parent", fmt.Sprint(testPort))
	wait.For(t, time.Minute, "the manually started service runs", func() bool { return isListening(testPort) && len(fakeProcesses(t)) == 3 && countIgnoringTerm(t) == 1 })
	before := fakeProcesses(t)

	s := newTestProcess(t, Spec{Start: []string{fake, "parent", fmt.Sprint(testPort)}, Port: testPort})
	began := time.Now()
	must.OK(t, s.Restart(t.Context()))
	if elapsed := time.Since(began); elapsed < termGracePeriod || elapsed > termGracePeriod+busyGracePeriod {
		t.Errorf("took %s, want SIGKILL after %s", elapsed, termGracePeriod)
	}
	wait.For(t, time.Minute, "the service listens again", func() bool { return isListening(testPort) && len(fakeProcesses(t)) == 3 })
	for pid := range fakeProcesses(t) {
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

// The rollback after a canceled restart must not start the service next to what remains of the old processes.
func TestRestoreFinishesInterruptedStop(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newTestProcess(t, Spec{Start: []string{installFake(t), "parent", fmt.Sprint(testPort)}, Port: testPort})
	startManually(t, "", s.spec.Start...)
	wait.For(t, time.Minute, "the service runs", func() bool { return isListening(testPort) && countIgnoringTerm(t) == 1 })
	before := fakeProcesses(t)

	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.Restart(canceled); !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v, want the cancellation", err)
	}
	wait.For(t, time.Minute, "only a process without the port remains", func() bool { return len(fakeProcesses(t)) == 1 })

	must.OK(t, s.Restore(t.Context()))
	for pid := range fakeProcesses(t) {
		if _, isOld := before[pid]; isOld {
			t.Errorf("process %d survived", pid)
		}
	}
	wait.For(t, time.Minute, "the service listens again", func() bool { return isListening(testPort) })
}

// Stop must wait for a service that is still working after SIGTERM.
func TestBusyProcessIsNotKilled(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake, delivered := installFake(t), filepath.Join(t.TempDir(), "delivered")
	s := newTestProcess(t, Spec{Start: []string{fake, "busy", delivered}})
	must.OK(t, s.Restart(t.Context()))
	wait.For(t, time.Minute, "the service has started", func() bool { return len(fakeProcesses(t)) == 2 && countIgnoringTerm(t) == 1 })
	must.OK(t, s.Stop(t.Context()))
	if _, err := os.Stat(delivered); err != nil || len(fakeProcesses(t)) > 0 {
		t.Errorf("killed before it finished: %v; remaining: %v", err, fakeProcesses(t))
	}
}

// countIgnoringTerm counts the "stubborn" fake processes that are ready and ignore SIGTERM. They
// signal readiness by ignoring SIGUSR1, which shows in SigIgn (proc(5)). SIGTERM itself is no
// indication, because they may have inherited its disposition from their parent.
func countIgnoringTerm(t *testing.T) (count int) {
	t.Helper()
	for pid := range fakeProcesses(t) {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // fails if the process has exited
		if ignored, err := strconv.ParseUint(statusField(status, "SigIgn:"), 16, 64); err == nil && ignored&(1<<(syscall.SIGUSR1-1)) != 0 {
			count++
		}
	}
	return count
}

func TestOrphanedWorkerIsFoundByPort(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := installFake(t)
	parent := startManually(t, "", fake, "parent", fmt.Sprint(testPort))
	wait.For(t, time.Minute, "the service has started", func() bool { return isListening(testPort) && len(fakeProcesses(t)) == 3 })
	if err := parent.Process.Kill(); err != nil { // like SIGHUP to the real verifier, this orphans the worker
		t.Fatal(err)
	}
	wait.For(t, time.Minute, "the parent has exited", func() bool { return len(fakeProcesses(t)) == 2 })

	s := newTestProcess(t, Spec{Start: []string{fake, "worker", fmt.Sprint(testPort)}, Port: testPort})
	must.OK(t, s.Restart(t.Context()))
	wait.For(t, time.Minute, "the service listens again", func() bool { return isListening(testPort) })
}

func TestProcessTreeIncludesSessionOfDeadLeader(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := installFake(t)
	s := newTestProcess(t, Spec{Start: []string{fake, "parent", fmt.Sprint(testPort)}, Port: testPort})
	must.OK(t, s.Restart(t.Context()))
	wait.For(t, time.Minute, "the service has started", func() bool { return isListening(testPort) && len(fakeProcesses(t)) == 3 })
	started, err := s.findRunning()
	if err != nil || len(started) != 1 {
		t.Fatalf("running: %v, %v", started, err)
	}
	members := processTree{}
	if err := members.collect(started); err != nil || len(members) != 3 {
		t.Fatalf("tree of %d, %v; want 3", len(members), err)
	}
	must.OK(t, syscall.Kill(started[0].pid, syscall.SIGKILL))
	wait.For(t, time.Minute, "the session leader has exited", func() bool { return len(fakeProcesses(t)) == 2 })
	members = processTree{}
	if err := members.collect(started); err != nil || len(members) != 3 {
		t.Errorf("tree of %d, %v; want leader and its session", len(members), err)
	}
}

func TestStaleOrUnsafePIDFileIsIgnored(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := installFake(t)
	sleeper := startManually(t, "", "/usr/bin/sleep", "1000")
	fakeService := startManually(t, "", fake, "stubborn")
	wait.For(t, time.Minute, "the service has started", func() bool { return len(fakeProcesses(t)) == 1 })
	s := newTestProcess(t, Spec{Start: []string{fake, "worker", fmt.Sprint(testPort)}, Port: testPort})
	for name, tamper := range map[string]func(){
		"other program":      func() { writeTestPIDFile(t, s, sleeper.Process.Pid, 0o644) },
		"started afterwards": func() { writeTestPIDFile(t, s, fakeService.Process.Pid, 0o644); backdate(t, s.spec.PIDFile) },
		"writable by others": func() { writeTestPIDFile(t, s, fakeService.Process.Pid, 0o666) },
		"this process":       func() { writeTestPIDFile(t, s, os.Getpid(), 0o644) },
		"init":               func() { writeTestPIDFile(t, s, 1, 0o644) },
		"no such process":    func() { writeTestPIDFile(t, s, 4190000, 0o644) },
		"no number":          func() { writeFile(t, s.spec.PIDFile, "-1 x\n", 0o644) },
	} {
		tamper()
		if p, ok := s.spec.fromPIDFile(); ok {
			t.Errorf("%s: process %d accepted", name, p.pid)
		}
	}
	writeTestPIDFile(t, s, fakeService.Process.Pid, 0o644)
	if p, ok := s.spec.fromPIDFile(); !ok || p.pid != fakeService.Process.Pid {
		t.Error("the right process is not accepted")
	}
}

func TestNewProcessReportsPortConflict(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", testPort))
	must.OK(t, err)
	defer listener.Close()
	fake := installFake(t)
	_, err = newProcess(Spec{Root: "/", Start: []string{fake, "worker"}, Port: testPort})
	if err == nil || !strings.Contains(err.Error(), "is held by process") {
		t.Errorf("got %v", err)
	}
}

func TestStartUsesConfiguredUserAndLog(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake, root := installFake(t), t.TempDir()
	writeUsers(t, root)
	log := filepath.Join(root, "var/log/fake.log")
	writeFile(t, log, "older line\n", 0o600)
	s := newTestProcess(t, Spec{Root: root, Start: []string{fake, "parent", fmt.Sprint(testPort)}, User: "keylime:tss", Log: "/var/log/fake.log", PIDFile: "/run/fake.pid", Port: testPort})
	must.OK(t, s.Restart(t.Context()))
	wait.For(t, time.Minute, "the service listens", func() bool { return isListening(testPort) })
	text := readFile(t, log)
	if want := "older line\nuid 4711 gid 4713 groups [4714] environment 5 part parent\n"; text != want {
		t.Errorf("log is %q, want %q", text, want)
	}
	pidFile := filepath.Join(root, "run/fake.pid")
	info, err := os.Lstat(pidFile)
	if err != nil || info.Mode() != 0o644 || readFile(t, pidFile) != fmt.Sprintln(s.onlyPID(t)) {
		t.Errorf("pid file: %v, %v, %q", info, err, readFile(t, pidFile))
	}
}

// onlyPID returns the PID of the service's top-level process, and fails the test unless there is
// exactly one.
func (s *Process) onlyPID(t *testing.T) int {
	t.Helper()
	running, err := s.findRunning()
	if err != nil || len(running) != 1 {
		t.Fatalf("running: %v, %v", running, err)
	}
	return running[0].pid
}

// The service was started manually with sudo. It fails to start with its new files, and must run
// again after Restore.
func TestRestoreRestartsPreviouslyRunningService(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake, broken := installFake(t), filepath.Join(t.TempDir(), "broken")
	sudo := filepath.Join(filepath.Dir(fake), "sudo")
	copyFile(t, "/usr/bin/timeout", sudo)
	must.OK(t, os.Chmod(sudo, 0o755|os.ModeSetuid))
	startManually(t, "", sudo, "1000", fake, "worker", fmt.Sprint(testPort))
	wait.For(t, time.Minute, "the manually started service runs", func() bool { return isListening(testPort) })
	writeFile(t, broken, "", 0o600)
	s := newTestProcess(t, Spec{Start: []string{fake, "worker", fmt.Sprint(testPort), broken}, Port: testPort})
	must.OK(t, s.Restart(t.Context()))
	wait.For(t, time.Minute, "the service has exited", func() bool { return errors.Is(s.Alive(t.Context()), ErrNotRunning) })
	if err := s.Alive(t.Context()); !strings.Contains(err.Error(), "exit status 3") {
		t.Errorf("got %v, want the exit status", err)
	}
	must.OK(t, s.Restore(t.Context()))
	wait.For(t, time.Minute, "the service listens again", func() bool { return isListening(testPort) })
}

// Environment must list the names but not the values of the running process's variables, and must
// drop the names after a restart.
func TestEnvironmentOmitsProcessValues(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	t.Setenv("KEYLIME_VERIFIER_CONFIG", "/srv/secret.conf")
	fake := installFake(t)
	startManually(t, "", fake, "worker", fmt.Sprint(testPort))
	wait.For(t, time.Minute, "the manually started service runs", func() bool { return isListening(testPort) })
	s := newTestProcess(t, Spec{Start: []string{fake, "worker", fmt.Sprint(testPort)}, Port: testPort})
	if got := s.Environment(); !slices.Contains(got, "KEYLIME_VERIFIER_CONFIG=") || strings.Contains(fmt.Sprint(got), "secret") {
		t.Errorf("started by hand: %v", got)
	}
	must.OK(t, s.Restart(t.Context()))
	wait.For(t, time.Minute, "the service listens again", func() bool { return isListening(testPort) })
	if got := s.Environment(); slices.Contains(got, "KEYLIME_VERIFIER_CONFIG=") {
		t.Errorf("restarted: %v", got)
	}
}

func TestRestoreStopsPreviouslyStoppedService(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := installFake(t)
	s := newTestProcess(t, Spec{Start: []string{fake, "worker", fmt.Sprint(testPort)}, Port: testPort})
	must.OK(t, s.Restart(t.Context()))
	wait.For(t, time.Minute, "the service listens", func() bool { return isListening(testPort) })
	must.OK(t, s.Restore(t.Context()))
	if remaining := fakeProcesses(t); len(remaining) > 0 || isListening(testPort) {
		t.Errorf("left: %v", remaining)
	}
}
