// SPDX-License-Identifier: Apache-2.0

package safefs

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
)

// withoutOpenat2 runs fn on a thread whose seccomp filter makes openat2 fail with errno, as
// systemd's RestrictSUIDSGID= does.
func withoutOpenat2(t *testing.T, errno unix.Errno, fn func()) {
	t.Helper()
	errc := make(chan error)
	go func() {
		// The thread is never unlocked, so that the runtime destroys it along with its filter.
		runtime.LockOSThread()
		err := installOpenat2Filter(errno)
		if err == nil {
			fn()
		}
		errc <- err
	}()
	must.OK(t, <-errc)
}

func installOpenat2Filter(errno unix.Errno) error {
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // load the syscall number
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_OPENAT2, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(errno)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	filter := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	return unix.Prctl(unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&filter)), 0, 0)
}

// TestFallbackBehavesLikeOpenat2 checks that the same paths are accepted and rejected with openat2
// and with the fallback. It blocks openat2 with the errors of both new and old systemd versions.
// Crossing a mount point must be allowed.
func TestFallbackBehavesLikeOpenat2(t *testing.T) {
	path, err := filepath.EvalSymlinks(t.TempDir())
	must.OK(t, err, os.WriteFile(path+"/file", []byte("x"), 0o600), os.Mkdir(path+"/folder", 0o755), os.Mkdir(path+"/folder/below", 0o755),
		os.Symlink("file", path+"/file-link"), os.Symlink("folder", path+"/folder-link"), os.Symlink("/proc/self/root", path+"/magic"))
	want := map[string]string{
		"read file": "", "read file-link": "not plain", "read magic": "not plain", "read folder": "not plain", "read folder-link": "not plain", "read absent": "absent", "read ..": "refused",
		"sub folder": "", "sub folder-link": "refused", "sub magic": "refused", "sub file": "refused", "sub absent": "absent", "sub ..": "refused",
		"plain folder": "", "plain folder/below": "", "plain folder-link": "refused", "plain folder-link/below": "refused", "plain magic": "refused",
		"plain magic/proc": "refused", "plain file": "refused", "plain absent": "absent", "mount": "", "way": "",
	}
	compare := func(variant string) {
		outcomes := tryAllOpens(path)
		for name, want := range want {
			if got := outcomes[name]; got != want {
				t.Errorf("%s, %s: %q, not %q", variant, name, got, want)
			}
		}
	}
	compare("with openat2")
	for _, errno := range []unix.Errno{unix.ENOSYS, unix.EPERM} {
		withoutOpenat2(t, errno, func() {
			compare(errno.Error())
			// With a root other than "/", Open must fail instead of using the fallback, which would
			// let symlinks escape that root.
			if _, err := Open(path, "folder"); !errors.Is(err, errno) {
				t.Errorf("inside another root: %v", err)
			}
		})
	}
}

// tryAllOpens opens the test entries in path with Read, Sub and OpenNoSymlinks, and returns the
// outcome of each attempt.
func tryAllOpens(path string) map[string]string {
	dir, err := Open("/", path+"/folder-link/..") // Open allows symlinks in the path
	outcomes := map[string]string{"way": classifyError(err)}
	if err != nil {
		return outcomes
	}
	defer dir.Close()
	for _, name := range []string{"file", "file-link", "folder", "folder-link", "magic", "absent", ".."} {
		_, err := dir.Read(name, 10)
		outcomes["read "+name] = classifyError(err)
	}
	for _, name := range []string{"folder", "folder-link", "magic", "file", "absent", ".."} {
		outcomes["sub "+name] = closeAndClassify(dir.OpenSubdir(name))
	}
	for _, name := range []string{"folder", "folder/below", "folder-link", "folder-link/below", "magic", "magic/proc", "file", "absent"} {
		outcomes["plain "+name] = closeAndClassify(OpenNoSymlinks(path + "/" + name))
	}
	outcomes["mount"] = closeAndClassify(OpenNoSymlinks("/proc"))
	return outcomes
}

func closeAndClassify(dir *Dir, err error) string {
	if err == nil {
		err = dir.Close()
	}
	return classifyError(err)
}

func classifyError(err error) string {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, ErrUnsafeFile):
		return "not plain"
	case errors.Is(err, os.ErrNotExist):
		return "absent"
	case errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EPERM):
		return err.Error()
	}
	return "refused"
}

// The owner of a file must not be able to make OpenInRoot retry forever by holding a lease on the
// file.
func TestOpenInRootLimitsRetries(t *testing.T) {
	path := t.TempDir()
	must.OK(t, os.WriteFile(path+"/file", []byte("x"), 0o600))
	leasedFile, err := os.Open(path + "/file")
	must.OK(t, err)
	defer leasedFile.Close()
	if _, err := unix.FcntlInt(leasedFile.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		t.Fatal(err)
	}
	root, err := unix.Open("/", unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	must.OK(t, err)
	defer unix.Close(root)
	fd, err := OpenInRoot(root, path+"/file", unix.O_RDONLY|unix.O_NONBLOCK)
	if !errors.Is(err, unix.EAGAIN) {
		t.Errorf("%d, %v", fd, err)
	}
}
