// SPDX-License-Identifier: Apache-2.0

package service

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// TestMain runs the test binary as a fake service if it is invoked as fakeName. The tests start a
// copy with that name, so that the name appears in the process list.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == fakeName && len(os.Args) > 1 {
		runFakeService(os.Args[1], os.Args[2:])
		return
	}
	os.Exit(m.Run())
}

// fakeName is the program name of the fake service.
const fakeName = "keylime_fake"

// runFakeService imitates the observed behavior of one of the processes of Keylime's verifier.
func runFakeService(role string, args []string) {
	switch role {
	case "parent": // ignores SIGTERM while its worker is alive
		signal.Ignore(syscall.SIGTERM)
		printCredentials()
		worker := spawn("worker", args[0])
		spawn("stubborn")
		exitOnError(worker.Wait())
	case "worker", "at": // listens, exits on SIGTERM, and survives its parent
		if len(args) > 1 && os.Remove(args[1]) == nil { // fail once if the marker file args[1] exists
			runFakeService("broken", nil)
		}
		address := args[0]
		if role == "worker" {
			address = "127.0.0.1:" + address
		}
		listener, err := net.Listen("tcp", address)
		exitOnError(err)
		for {
			if conn, err := listener.Accept(); err == nil {
				conn.Close()
			}
		}
	case "stubborn": // Keylime's shared-memory manager, which ignores SIGTERM
		signal.Ignore(syscall.SIGTERM, syscall.SIGHUP)
		signal.Ignore(syscall.SIGUSR1) // signals to countIgnoringTerm that SIGTERM is now ignored
		time.Sleep(time.Hour)
	case "busy": // takes longer than termGracePeriod to exit after SIGTERM
		terminated := make(chan os.Signal, 1)
		signal.Notify(terminated, syscall.SIGTERM)
		spawn("stubborn")
		<-terminated
		time.Sleep(termGracePeriod + 2*time.Second)
		exitOnError(os.WriteFile(args[0], nil, 0o600))
	case "broken":
		fmt.Println("cannot read the key")
		os.Exit(3)
	}
}

func printCredentials() {
	groups, err := os.Getgroups()
	exitOnError(err)
	fmt.Println("uid", os.Getuid(), "gid", os.Getgid(), "groups", groups, "environment", len(os.Environ()), "part", os.Args[1])
}

func spawn(args ...string) *exec.Cmd {
	command := exec.Command(os.Args[0], args...)
	exitOnError(command.Start())
	return command
}

func exitOnError(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// installFake copies the test binary to a path where every user can run it as the fake service.
func installFake(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "omen-service-")
	must.OK(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	must.OK(t, os.Chmod(dir, 0o755))
	path := filepath.Join(dir, fakeName)
	copyFile(t, "/proc/self/exe", path)
	return path
}

func copyFile(t *testing.T, from, to string) {
	t.Helper()
	source, err := os.Open(from)
	must.OK(t, err)
	defer source.Close()
	target, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY|os.O_EXCL, 0o755)
	must.OK(t, err)
	if _, err := io.Copy(target, source); err != nil {
		t.Fatal(err)
	}
	must.OK(t, target.Close())
}

// startManually starts a program as an operator's shell would, in the test's own session and
// process group.
func startManually(t *testing.T, log string, args ...string) *exec.Cmd {
	t.Helper()
	command := exec.Command(args[0], args[1:]...)
	if log != "" {
		file, err := os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
		must.OK(t, err)
		defer file.Close()
		command.Stdout, command.Stderr = file, file
	}
	must.OK(t, command.Start())
	go func() { _ = command.Wait() }() // reap the process when it exits
	return command
}

func isListening(port int) bool {
	conn, err := net.Dial("tcp", "127.0.0.1:"+strconv.Itoa(port))
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

// fakeProcesses returns the running processes of the fake service, keyed by PID.
func fakeProcesses(t *testing.T) map[int]process {
	t.Helper()
	all, err := allProcesses()
	must.OK(t, err)
	processes := map[int]process{}
	for _, p := range all {
		if p.runsProgram(fakeName) && !p.isZombie() {
			processes[p.pid] = p
		}
	}
	return processes
}
