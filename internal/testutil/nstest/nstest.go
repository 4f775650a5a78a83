// SPDX-License-Identifier: Apache-2.0

// Package nstest runs tests in their own mount, network and PID namespaces. The test machine does
// not see their mounts, ports or processes, and the kernel removes all of these when the test ends.
// Start with [Enter]. The package requires root.
package nstest

import (
	"bytes"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

const childEnv = "OMEN_NSTEST_CHILD"

// Enter re-executes the calling test in new mount, network and PID namespaces. In the child process
// it returns true. In the parent it marks the test as parallel, waits for the child, fails the test
// if the child failed, and returns false:
//
//	if !nstest.Enter(t) {
//		return
//	}
func Enter(t *testing.T) bool {
	t.Helper()
	if os.Getenv(childEnv) == t.Name() {
		setUpNamespaces(t)
		return true
	}
	testenv.Require(t, testenv.Root())
	t.Parallel()
	shrinkTCPTable()
	command := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout="+childTimeout(t).String())
	command.Env = append(os.Environ(), childEnv+"="+t.Name())
	command.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL}
	output, err := command.CombinedOutput()
	if err == nil && bytes.Contains(output, []byte("--- SKIP: ")) {
		// Repeat the child's skip, so that make test sees it and fails.
		t.Skipf("inside:\n%s", output)
	}
	if err != nil || !bytes.Contains(output, []byte("--- PASS: "+t.Name())) {
		t.Fatalf("inside: %v\n%s", err, output)
	}
	return false
}

// childTimeout lets the child time out just before its parent would, so that the output has the child's stacks.
// Zero means no limit.
func childTimeout(t *testing.T) time.Duration {
	deadline, hasDeadline := t.Deadline()
	if !hasDeadline {
		return 0
	}
	return max(time.Second, time.Until(deadline)*9/10)
}

// EnterWithoutState is like [Enter], and also hides /var/lib. Code that uses omen-agent's default
// state directory then neither reads nor changes this machine's own state.
func EnterWithoutState(t *testing.T) bool {
	t.Helper()
	if !Enter(t) {
		return false
	}
	Mount(t, "tmpfs", "/var/lib", "tmpfs", 0, "mode=0755")
	return true
}

// Main runs all tests of a package in a new network namespace, so that no other process can occupy
// their ports. Call it from TestMain. Without root, or with -short, it runs the tests in the
// current namespace.
func Main(m *testing.M) int {
	if os.Getenv(childEnv) != "" || testenv.SkipReason(testenv.Root()) != "" {
		return m.Run()
	}
	shrinkTCPTable()
	command := exec.Command("/proc/self/exe", os.Args[1:]...)
	command.Env = append(os.Environ(), childEnv+"=network")
	command.Stdout = os.Stdout
	command.Stderr = os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if err := command.Run(); err != nil {
		return 1
	}
	return 0
}

// shrinkTCPTable selects a small TCP hash table for the network namespaces that this goroutine
// creates, if the kernel supports that. This speeds up listing the listening sockets, which scans
// the whole table. The table's default size grows with the machine's memory.
//
// The function leaves the goroutine locked to its thread. As a result, the thread does not exit and
// trigger Pdeathsig until the goroutine exits (see prctl(2)).
func shrinkTCPTable() {
	runtime.LockOSThread()
	if syscall.Unshare(syscall.CLONE_NEWNET) == nil {
		_ = os.WriteFile("/proc/sys/net/ipv4/tcp_child_ehash_entries", []byte("1024"), 0)
	}
}

// EnableLoopback brings up the loopback interface, which is down in a new network namespace.
func EnableLoopback(t testing.TB) { Run(t, "ip", "link", "set", "lo", "up") }

func setUpNamespaces(t *testing.T) {
	t.Helper()
	must.OK(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	must.OK(t, syscall.Mount("proc", "/proc", "proc", 0, ""))
	EnableLoopback(t)
}

// Mount mounts a file system and unmounts it when the test ends.
func Mount(t *testing.T, source, target, fsType string, flags uintptr, options string) {
	t.Helper()
	if err := syscall.Mount(source, target, fsType, flags, options); err != nil {
		t.Fatalf("mount %s: %v", target, err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(target, syscall.MNT_DETACH); err != nil {
			t.Errorf("unmount %s: %v", target, err)
		}
	})
}

// FailReads makes every read of an existing file fail with EIO, until restore is called.
func FailReads(t *testing.T, path string) (restore func()) {
	t.Helper()
	// Reading /proc/self/mem fails at offset 0, because nothing is mapped at that address.
	if err := syscall.Mount("/proc/self/mem", path, "", syscall.MS_BIND, ""); err != nil {
		t.Fatalf("mount %s: %v", path, err)
	}
	restore = sync.OnceFunc(func() {
		if err := syscall.Unmount(path, syscall.MNT_DETACH); err != nil {
			t.Errorf("unmount %s: %v", path, err)
		}
	})
	t.Cleanup(restore)
	return restore
}

// MountOverlay mounts a writable overlay on dir until the test ends. Writes go to scratch, which
// must not be on an overlay itself.
func MountOverlay(t *testing.T, dir, scratch string) {
	t.Helper()
	upper, work := scratch+"/upper", scratch+"/work"
	for _, path := range []string{upper, work} {
		must.OK(t, os.MkdirAll(path, 0o755))
	}
	Mount(t, "overlay", dir, "overlay", 0, "lowerdir="+dir+",upperdir="+upper+",workdir="+work)
}

// Run runs a command and returns its combined output. It fails the test if the command fails.
func Run(t testing.TB, name string, args ...string) string {
	t.Helper()
	output, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", name, args, err, output)
	}
	return string(output)
}
