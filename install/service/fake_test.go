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
)

// TestMain makes the test binary a service when it is started as one: by a link
// with the name of the service, so that process lists show that name.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == fakeName && len(os.Args) > 1 {
		runFakeService(os.Args[1], os.Args[2:])
		return
	}
	os.Exit(m.Run())
}

// fakeName is the name of the fake service.
const fakeName = "keylime_fake"

// runFakeService plays the parts of Keylime's verifier that were measured.
func runFakeService(role string, args []string) {
	switch role {
	case "parent": // ignores TERM while its worker lives
		signal.Ignore(syscall.SIGTERM)
		printCredentials()
		worker := spawn("worker", args[0])
		spawn("stubborn")
		exitOnError(worker.Wait())
	case "worker", "at": // listens, ends on TERM, lives on when its parent dies
		if len(args) > 1 && os.Remove(args[1]) == nil { // this file breaks one start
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
	case "stubborn": // the shared-memory manager
		signal.Ignore(syscall.SIGTERM, syscall.SIGHUP)
		signal.Ignore(syscall.SIGUSR1) // says that it does
		time.Sleep(time.Hour)
	case "busy": // has something to deliver when it ends
		terminated := make(chan os.Signal, 1)
		signal.Notify(terminated, syscall.SIGTERM)
		spawn("stubborn")
		<-terminated
		time.Sleep(termGrace + 2*time.Second)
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

// installFake puts the fake where every user can run it.
func installFake(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "omen-service-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, fakeName)
	copyFile(t, "/proc/self/exe", path)
	return path
}

func copyFile(t *testing.T, from, to string) {
	t.Helper()
	source, err := os.Open(from)
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	target, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY|os.O_EXCL, 0o755)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(target, source); err != nil {
		t.Fatal(err)
	}
	if err := target.Close(); err != nil {
		t.Fatal(err)
	}
}

// startManually starts a program as a person in a shell does: in our session and group.
func startManually(t *testing.T, log string, args ...string) *exec.Cmd {
	t.Helper()
	command := exec.Command(args[0], args[1:]...)
	if log != "" {
		file, err := os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		command.Stdout, command.Stderr = file, file
	}
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	go func() { _ = command.Wait() }() // reaped whenever it ends
	return command
}

// eventually waits for a condition.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	deadline := time.After(time.Minute)
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for !holds() {
		select {
		case <-deadline:
			t.Fatalf("not within a minute: %s", what)
		case <-ticker.C:
		}
	}
}

func isListening(port int) bool {
	conn, err := net.Dial("tcp", "127.0.0.1:"+strconv.Itoa(port))
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

// fakeProcesses lists the living processes of the fake service.
func fakeProcesses(t *testing.T) map[int]process {
	t.Helper()
	all, err := allProcesses()
	if err != nil {
		t.Fatal(err)
	}
	processes := map[int]process{}
	for _, p := range all {
		if p.runsProgram(fakeName) && !p.isZombie() {
			processes[p.pid] = p
		}
	}
	return processes
}
