// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/testenv"
)

// The test binary re-executes itself twice. The first child is PID 1 of new namespaces, and reaps
// services that outlive their installer. The second child runs the tests.
const (
	phaseEnv = "OMEN_TEST_CRASH"     // "init" or "tests"
	tmpfsEnv = "OMEN_TEST_CRASH_DIR" // mount point of the tests' tmpfs
)

func TestMain(m *testing.M) {
	switch os.Getenv(phaseEnv) {
	case "":
		os.Exit(runInNamespaces())
	case "init":
		os.Exit(runAsInit())
	default:
		os.Exit(m.Run())
	}
}

func runInNamespaces() int {
	testenv.RequireForPackage(testenv.Root(), testenv.Program("strace"), testenv.Swtpm(), baotest.OpenBao())
	tmpfs, err := os.MkdirTemp("/tmp", "omen-crash-")
	if err != nil {
		return reportError(err)
	}
	defer os.Remove(tmpfs)
	cmd := reexecCommand("init", tmpfs)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		return reportError(err)
	}
	return 0
}

func reportError(err error) int {
	fmt.Fprintln(os.Stderr, "test/crash:", err)
	return 1
}

func reexecCommand(phase, tmpfs string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(os.Environ(), phaseEnv+"="+phase, tmpfsEnv+"="+tmpfs)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	return cmd
}

// runAsInit runs as PID 1. It sets up the namespaces, starts the tests, and reaps orphans until the
// tests exit.
func runAsInit() int {
	tmpfs := os.Getenv(tmpfsEnv)
	if err := setUpNamespaces(tmpfs); err != nil {
		return reportError(err)
	}
	if err := buildInstallerBinary(tmpfs); err != nil {
		return reportError(err)
	}
	sigchld := make(chan os.Signal, 1)
	signal.Notify(sigchld, syscall.SIGCHLD)
	cmd := reexecCommand("tests", tmpfs)
	if err := cmd.Start(); err != nil {
		return reportError(err)
	}
	for range sigchld {
		if code, exited := reapChildren(cmd.Process.Pid); exited {
			return code
		}
	}
	return 1
}

// setUpNamespaces mounts /proc and the tmpfs, and brings up the loopback interface.
func setUpNamespaces(tmpfs string) error {
	if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := syscall.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return err
	}
	if err := syscall.Mount("tmpfs", tmpfs, "tmpfs", 0, "mode=0755,size=4g"); err != nil {
		return err
	}
	return exec.Command("ip", "link", "set", "lo", "up").Run()
}

// buildInstallerBinary builds the once command. It omits the race detector, because the command runs
// thousands of times and only its system calls matter.
func buildInstallerBinary(tmpfs string) error {
	binDir := filepath.Join(tmpfs, "bin")
	build := exec.Command("go", "build", "-trimpath", "-o", filepath.Join(binDir, "once"), "./once")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if output, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("go build: %w\n%s", err, output)
	}
	if err := os.Link(binDir+"/once", binDir+"/keylime_verifier"); err != nil {
		return err
	}
	return os.Link(binDir+"/once", binDir+"/keylime_registrar")
}

// reapChildren reaps all exited children. It reports whether pid was among them, and if so its exit
// code.
func reapChildren(pid int) (code int, exited bool) {
	for {
		var status syscall.WaitStatus
		got, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if err != nil || got <= 0 {
			return code, exited
		}
		if got == pid {
			code = status.ExitStatus()
			exited = true
			if status.Signaled() {
				code = 1
			}
		}
	}
}
