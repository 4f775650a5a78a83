// SPDX-License-Identifier: Apache-2.0

package service

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/wait"
)

// otherUID is a user that appears in no configuration.
const otherUID = 4999

// startAsUser starts the program at path as the given user, with name as its argv[0].
func startAsUser(t *testing.T, uid uint32, stdout *os.File, path, name string, args ...string) *exec.Cmd {
	t.Helper()
	command := &exec.Cmd{Path: path, Args: append([]string{name}, args...), Dir: "/", Stdout: stdout}
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	must.OK(t, command.Start())
	go func() { _ = command.Wait() }() // reap the process when it exits
	return command
}

// Any local user can listen on the port under the service's name, and must not be given the key for
// doing so.
func TestUntrustedListenerDoesNotGetKey(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake, root := installFake(t), t.TempDir()
	writeUsers(t, root)
	startAsUser(t, otherUID, nil, fake, fake, "worker", fmt.Sprint(testPort))
	wait.For(t, time.Minute, "the service listens", func() bool { return isListening(testPort) })
	spec := Spec{Root: root, Start: []string{fake, "worker", fmt.Sprint(testPort)}, Default: "keylime", Port: testPort}
	s, err := newProcess(spec)
	if err == nil {
		t.Fatalf("the key would belong to user %d", s.Account().UID)
	}
	if !strings.Contains(err.Error(), "runs as unexpected user 4999") {
		t.Errorf("got %v", err)
	}
	spec.User = "keylime"
	if s, err := newProcess(spec); err != nil || s.Account().UID != 4711 {
		t.Errorf("with a user configured: %v", err)
	}
}

// A setuid program runs as root, but an attacker controls its name and arguments and can pass it a
// listening socket.
func TestSetuidProcessIsNotRestartedAsRoot(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake, root := installFake(t), t.TempDir()
	writeUsers(t, root)
	setuid := filepath.Join(filepath.Dir(fake), "su")
	copyFile(t, "/proc/self/exe", setuid)
	must.OK(t, os.Chmod(setuid, 0o755|os.ModeSetuid))
	payload := filepath.Join(filepath.Dir(fake), "evil", fakeName)
	writeFile(t, payload, "#!/bin/sh\nid -u >"+root+"/became\nsleep 1000\n", 0o755)
	startAsUser(t, 4711, nil, setuid, payload, "worker", fmt.Sprint(testPort))
	wait.For(t, time.Minute, "the service listens", func() bool { return isListening(testPort) })

	if s, err := newProcess(Spec{Root: root, Start: []string{fake, "broken"}, Default: "keylime", Port: testPort}); err == nil {
		t.Errorf("the service would run as user %d", s.Account().UID)
	}
	s := newTestProcess(t, Spec{Root: root, Start: []string{fake, "broken"}, User: "keylime", Port: testPort, PIDFile: "/run/fake.pid"})
	must.OK(t, s.Restart(t.Context()))
	must.OK(t, s.Restore(t.Context()))
	wait.For(t, time.Minute, "the configured command has ended", func() bool { return s.Alive(t.Context()) != nil })
	if _, err := os.Stat(root + "/became"); err == nil {
		t.Error("the command line of the process was run")
	}
}

// The old process has a root-owned file open read-only as its stdout. A restart must not reopen
// that file for writing and pass it to the new process.
func TestRestartDoesNotReopenOldStdoutForWriting(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake, root := installFake(t), t.TempDir()
	writeUsers(t, root)
	victim := filepath.Join(root, "etc/passwd")
	before := readFile(t, victim)
	stdout, err := os.Open(victim)
	must.OK(t, err)
	defer stdout.Close()
	startAsUser(t, 4711, stdout, fake, fake, "worker", fmt.Sprint(testPort))
	wait.For(t, time.Minute, "the service listens", func() bool { return isListening(testPort) })
	s := newTestProcess(t, Spec{Root: root, Start: []string{fake, "broken"}, User: "keylime", Port: testPort, PIDFile: "/run/fake.pid"})
	defer s.Close()
	must.OK(t, s.Restart(t.Context()))
	must.OK(t, s.Restore(t.Context()))
	wait.For(t, time.Minute, "the service has written and exited", func() bool { return s.Alive(t.Context()) != nil })
	if after := readFile(t, victim); after != before {
		t.Errorf("the service wrote to a root-owned file:\n%s", strings.TrimPrefix(after, before))
	}
}

func TestPIDFileOfAnotherUserIsIgnored(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := installFake(t)
	fakeService := startManually(t, "", fake, "stubborn")
	wait.For(t, time.Minute, "the service has started", func() bool { return len(fakeProcesses(t)) == 1 })
	s := newTestProcess(t, Spec{Start: []string{fake, "worker", fmt.Sprint(testPort)}, Port: testPort})
	writeTestPIDFile(t, s, fakeService.Process.Pid, 0o644)
	must.OK(t, os.Chown(s.spec.PIDFile, otherUID, otherUID))
	if p, ok := s.spec.fromPIDFile(); ok {
		t.Errorf("process %d accepted", p.pid)
	}
}

// The service's user owns the log directory. That user can replace the directory with a symlink, or
// the log with a hard link to another user's file.
func TestOpenLogRejectsSymlinkedDirAndHardLink(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, dir+"/etc/verifier.log", "of root\n", 0o600)
	must.OK(t, os.Symlink(dir+"/etc", dir+"/log"))
	must.OK(t, os.Link(dir+"/etc/verifier.log", dir+"/second"))
	for _, path := range []string{dir + "/log/verifier.log", dir + "/log/new.log", dir + "/second"} {
		if log, err := openLog(path); err == nil {
			t.Errorf("%s: opened %s", path, log.Name())
		}
	}
	if _, err := os.Stat(dir + "/etc/new.log"); err == nil {
		t.Error("written through a link")
	}
}

func TestDisplayNameIsTruncatedAndSanitized(t *testing.T) {
	command := &exec.Cmd{Path: "/usr/bin/sleep", Args: []string{"\x1b]0;owned\a\u009b2J" + strings.Repeat("x", 100<<10), "1000"}}
	must.OK(t, command.Start())
	defer func() { _ = command.Wait() }()
	defer func() { _ = command.Process.Kill() }()
	p := process{pid: command.Process.Pid}
	wait.For(t, time.Minute, "the service has started", func() bool { return len(p.readStrings("cmdline")) == 2 })
	if got := p.displayName(); len(got) > maxCommandLength || !strings.HasPrefix(got, "\uFFFD]0;owned\uFFFD") {
		t.Errorf("shown as %q", got)
	}
}

// Any local user can listen on the service's port at a different address, with or without the
// service's name. That must not block renewals.
func TestRestartIgnoresUnrelatedListeners(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake, root := installFake(t), t.TempDir()
	writeUsers(t, root)
	startAsUser(t, otherUID, nil, fake, fake, "at", "127.0.0.9:8881") // uses the service's name, and has the lowest PID
	wait.For(t, time.Minute, "the other user's process runs", func() bool { return len(fakeProcesses(t)) == 1 })
	startAsUser(t, 4711, nil, fake, fake, "worker", fmt.Sprint(testPort))
	wait.For(t, time.Minute, "the service listens", func() bool { return isListening(testPort) })
	listener, err := net.Listen("tcp", "127.0.0.10:8881")
	must.OK(t, err)
	defer listener.Close()

	s, err := newProcess(Spec{Root: root, Start: []string{fake, "worker", fmt.Sprint(testPort)}, Default: "keylime", Port: testPort, PIDFile: "/run/fake.pid"})
	must.OK(t, err)
	defer s.Close()
	if s.Account().UID != 4711 {
		t.Errorf("runs as %d", s.Account().UID)
	}
	must.OK(t, s.Restart(t.Context()))
	wait.For(t, time.Minute, "the service listens again", func() bool { return isListening(testPort) })
}
