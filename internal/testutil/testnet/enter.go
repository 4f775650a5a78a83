// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/testenv"
)

// The program re-executes itself once for each stage. These environment variables pass the stage
// and the sandbox directory to the child.
const (
	stageEnv = "OMEN_TESTNET_STAGE"
	dirEnv   = "OMEN_TESTNET_DIR"
)

const (
	stageInit   = "init"   // PID 1 of the sandbox, which reaps orphans
	stageWorker = "worker" // the program's real work, inside the sandbox
	stageHost   = "host"   // PID 1 of one host
)

// ErrNotRoot is reported if the program lacks the root privileges to create namespaces.
var ErrNotRoot = errors.New("this needs root, to make private namespaces: try sudo")

// A sandbox describes the namespaces that the worker runs in. outerPID is the PID of the sandbox's
// init process as seen from outside.
type sandbox struct {
	dir      string
	outerPID int
}

// Enter must be the first call in main or TestMain. Outside the sandbox, it re-executes the program
// in new namespaces, waits for it, and returns its exit code and true. The caller must then exit
// with that code. Inside the sandbox, Enter returns false and the caller continues.
//
// In a test binary, Enter skips all tests unless root and [Setup] are available.
func Enter() (code int, done bool) {
	switch os.Getenv(stageEnv) {
	case "":
		if testing.Testing() {
			testenv.RequireForPackage(testenv.Root(), Setup())
		}
		return exitStatus(enterNamespaces()), true
	case stageInit:
		return exitStatus(runInit()), true
	case stageHost:
		return exitStatus(0, runHost()), true
	default:
		return 0, false
	}
}

// Main calls run inside the sandbox and exits with its result. Call it from main or TestMain.
func Main(run func() int) {
	code, done := Enter()
	if !done {
		code = run()
	}
	os.Exit(code)
}

// EnterOwnSandbox runs the calling test again in a new sandbox, so that it can use the network's fixed addresses in
// parallel with other tests. It returns true in that sandbox. Outside, it waits for the result, and returns false.
func EnterOwnSandbox(t *testing.T) bool {
	t.Helper()
	const testEnv = "OMEN_TESTNET_TEST"
	if os.Getenv(testEnv) == t.Name() {
		return true
	}
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), stageEnv+"=", testEnv+"="+t.Name())
	if output, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(output), "--- PASS: "+t.Name()) {
		t.Fatalf("in its sandbox: %v\n%s", err, output)
	}
	return false
}

func exitStatus(code int, err error) int {
	if err == nil {
		return code
	}
	fmt.Fprintf(os.Stderr, "testnet: error: %v\n", err)
	return 1
}

// enterNamespaces starts the init stage in new namespaces and returns its exit code. It locks the
// goroutine to its thread, because Pdeathsig kills the child when the thread that started it exits.
func enterNamespaces() (int, error) {
	if os.Geteuid() != 0 {
		return 1, ErrNotRoot
	}
	runtime.LockOSThread()
	dir, err := os.MkdirTemp("/tmp", "omen-")
	if err != nil {
		return 1, err
	}
	// dir is empty in this process, because the tmpfs is mounted only inside the sandbox.
	defer func() { _ = os.Remove(dir) }()
	pipeReader, pipeWriter, err := os.Pipe()
	if err != nil {
		return 1, err
	}
	cmd := reexecCommand(stageInit, dir)
	cmd.ExtraFiles = []*os.File{pipeReader}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWNET | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC,
		Pdeathsig:  syscall.SIGKILL,
	}
	if err := cmd.Start(); err != nil {
		return 1, fmt.Errorf("make namespaces: %w", err)
	}
	stop := forwardSignals(cmd.Process)
	defer stop()
	_, err = fmt.Fprintf(pipeWriter, "%d\n", cmd.Process.Pid)
	_ = pipeWriter.Close()
	_ = pipeReader.Close()
	return exitCode(cmd.Wait()), err
}

// reexecCommand returns a command that runs this program in the given stage, with the same
// arguments.
func reexecCommand(stage, dir string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = os.Args[0]
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	for _, entry := range os.Environ() {
		if !strings.HasPrefix(entry, stageEnv+"=") && !strings.HasPrefix(entry, "TMPDIR=") {
			cmd.Env = append(cmd.Env, entry)
		}
	}
	cmd.Env = append(cmd.Env, stageEnv+"="+stage, dirEnv+"="+dir)
	return cmd
}

func exitCode(err error) int {
	var exit *exec.ExitError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &exit) && exit.ExitCode() >= 0:
		return exit.ExitCode()
	default:
		return 1
	}
}

// forwardSignals sends SIGTERM to process for each SIGINT or SIGTERM received, so that the worker
// can shut down cleanly.
func forwardSignals(process *os.Process) (stop func()) {
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	go func() {
		for range signals {
			_ = process.Signal(syscall.SIGTERM)
		}
	}()
	return func() {
		signal.Stop(signals)
		close(signals)
	}
}

// runInit runs as PID 1 of the sandbox. It sets up the shared mounts, starts the worker, and reaps
// orphans until the worker exits. When PID 1 exits, the kernel kills all remaining processes.
func runInit() (int, error) {
	outerPID, err := io.ReadAll(os.NewFile(3, "pid"))
	if err != nil {
		return 1, err
	}
	dir := os.Getenv(dirEnv)
	if err := setUpSandbox(dir); err != nil {
		return 1, err
	}
	cmd := reexecCommand(stageWorker, dir)
	cmd.Env = append(cmd.Env, "TMPDIR="+filepath.Join(dir, "tmp"), "OMEN_TESTNET_PID="+strings.TrimSpace(string(outerPID)))
	children := make(chan os.Signal, 1)
	signal.Notify(children, syscall.SIGCHLD)
	if err := cmd.Start(); err != nil {
		return 1, err
	}
	stop := forwardSignals(cmd.Process)
	defer stop()
	for range children {
		if status, exited := reapChildren(cmd.Process.Pid); exited {
			return status, nil
		}
	}
	return 1, nil
}

// reapChildren reaps all children that have exited. If pid was among them, it returns that child's
// exit code and true. Pass 0 if no particular child is of interest.
func reapChildren(pid int) (code int, exited bool) {
	for {
		var status syscall.WaitStatus
		reaped, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if err != nil || reaped <= 0 {
			return code, exited
		}
		if reaped == pid {
			code = status.ExitStatus()
			exited = true
			if status.Signaled() {
				code = 128 + int(status.Signal())
			}
		}
	}
}

// currentSandbox reads the sandbox description that runInit put into the worker's environment.
func currentSandbox() (sandbox, error) {
	if os.Getenv(stageEnv) != stageWorker {
		return sandbox{}, errors.New("not inside the sandbox: call testnet.Enter first")
	}
	pid, err := strconv.Atoi(os.Getenv("OMEN_TESTNET_PID"))
	return sandbox{dir: os.Getenv(dirEnv), outerPID: pid}, err
}
