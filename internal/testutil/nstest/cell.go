// SPDX-License-Identifier: Apache-2.0

// Package nstest runs a test in namespaces of its own: mounts, network and
// processes that nothing of the machine sees and that end with it. It is
// imported by tests only and needs root.
package nstest

import (
	"bytes"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

const childEnv = "OMEN_TEST_CELL"

// Enter runs the calling test again, alone, in new mount, network and process
// namespaces, and reports false with its outcome; inside, it reports true. Such
// tests run beside each other.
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
	if os.Geteuid() != 0 {
		t.Fatal("this test needs root: sudo make test")
	}
	t.Parallel()
	shrinkTCPTable()
	command := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=10m")
	command.Env = append(os.Environ(), childEnv+"="+t.Name())
	command.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL}
	output, err := command.CombinedOutput()
	if err != nil || !bytes.Contains(output, []byte("--- PASS: "+t.Name())) {
		t.Fatalf("inside: %v\n%s", err, output)
	}
	return false
}

// Main runs all tests of a package in a network of their own, so that no port is
// taken by anybody else. It is for TestMain.
func Main(m *testing.M) int {
	if os.Getenv(childEnv) != "" || os.Geteuid() != 0 {
		return m.Run()
	}
	shrinkTCPTable()
	command := exec.Command("/proc/self/exe", os.Args[1:]...)
	command.Env = append(os.Environ(), childEnv+"=network")
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if err := command.Run(); err != nil {
		return 1
	}
	return 0
}

// shrinkTCPTable gives the networks that this goroutine starts a small table of connections,
// where the kernel can: it is read whole to see who listens, and is as large as the memory.
// Its thread ends with the goroutine: Pdeathsig comes then (prctl(2)), and not before.
func shrinkTCPTable() {
	runtime.LockOSThread()
	if syscall.Unshare(syscall.CLONE_NEWNET) == nil {
		_ = os.WriteFile("/proc/sys/net/ipv4/tcp_child_ehash_entries", []byte("1024"), 0)
	}
}

// Loopback makes 127.0.0.1 usable in a new network.
func Loopback(t testing.TB) { Run(t, "ip", "link", "set", "lo", "up") }

func setUpNamespaces(t *testing.T) {
	t.Helper()
	must.OK(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	must.OK(t, syscall.Mount("proc", "/proc", "proc", 0, ""))
	Loopback(t)
}

// Mount mounts a file system until the test ends.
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
	// A process has nothing mapped at address 0, where reading its memory begins.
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

// Cover puts a writable layer over dir; what is written there is gone with the
// cell. The layer lies in scratch, which must not be an overlay itself.
func Cover(t *testing.T, dir, scratch string) {
	t.Helper()
	upper, work := scratch+"/upper", scratch+"/work"
	for _, path := range []string{upper, work} {
		must.OK(t, os.MkdirAll(path, 0o755))
	}
	Mount(t, "overlay", dir, "overlay", 0, "lowerdir="+dir+",upperdir="+upper+",workdir="+work)
}

// Run runs a command and returns what it prints.
func Run(t testing.TB, name string, args ...string) string {
	t.Helper()
	output, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", name, args, err, output)
	}
	return string(output)
}
