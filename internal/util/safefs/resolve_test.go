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

// withoutOpenat2 does something in a thread for which a filter of system calls answers openat2
// with an error, as systemd's RestrictSUIDSGID= does.
func withoutOpenat2(t *testing.T, answer unix.Errno, do func()) {
	t.Helper()
	failed := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with what it has lost
		err := filterOpenat2(answer)
		if err == nil {
			do()
		}
		failed <- err
	}()
	must.OK(t, <-failed)
}

func filterOpenat2(answer unix.Errno) error {
	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_OPENAT2, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(answer)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	filter := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	return unix.Prctl(unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&filter)), 0, 0)
}

// TestWithoutOpenat2 opens the same names with openat2 and without it, as new and old versions of
// systemd withhold it: each way opens and refuses the same. A mount is no reason to refuse.
func TestWithoutOpenat2(t *testing.T) {
	path, err := filepath.EvalSymlinks(t.TempDir())
	must.OK(t, err, os.WriteFile(path+"/file", []byte("x"), 0o600), os.Mkdir(path+"/folder", 0o755), os.Mkdir(path+"/folder/below", 0o755),
		os.Symlink("file", path+"/file-link"), os.Symlink("folder", path+"/folder-link"), os.Symlink("/proc/self/root", path+"/magic"))
	want := map[string]string{
		"read file": "", "read file-link": "not plain", "read magic": "not plain", "read folder": "not plain", "read folder-link": "not plain", "read absent": "absent", "read ..": "refused",
		"sub folder": "", "sub folder-link": "refused", "sub magic": "refused", "sub file": "refused", "sub absent": "absent", "sub ..": "refused",
		"plain folder": "", "plain folder/below": "", "plain folder-link": "refused", "plain folder-link/below": "refused", "plain magic": "refused",
		"plain magic/proc": "refused", "plain file": "refused", "plain absent": "absent", "mount": "", "way": "",
	}
	compare := func(how string) {
		found := openEach(path)
		for name, want := range want {
			if got := found[name]; got != want {
				t.Errorf("%s, %s: %q, not %q", how, name, got, want)
			}
		}
	}
	compare("with openat2")
	for _, answer := range []unix.Errno{unix.ENOSYS, unix.EPERM} {
		withoutOpenat2(t, answer, func() {
			compare(answer.Error())
			if _, err := Open(path, "folder"); !errors.Is(err, answer) { // links could leave it
				t.Errorf("inside another root: %v", err)
			}
		})
	}
}

// openEach opens what lies in a folder in every way, and says what came of each.
func openEach(path string) map[string]string {
	dir, err := Open("/", path+"/folder-link/..") // the way down may have links
	found := map[string]string{"way": outcome(err)}
	if err != nil {
		return found
	}
	defer dir.Close()
	for _, name := range []string{"file", "file-link", "folder", "folder-link", "magic", "absent", ".."} {
		_, err := dir.Read(name, 10)
		found["read "+name] = outcome(err)
	}
	for _, name := range []string{"folder", "folder-link", "magic", "file", "absent", ".."} {
		found["sub "+name] = opens(dir.Sub(name))
	}
	for _, name := range []string{"folder", "folder/below", "folder-link", "folder-link/below", "magic", "magic/proc", "file", "absent"} {
		found["plain "+name] = opens(OpenPlain(path + "/" + name))
	}
	found["mount"] = opens(OpenPlain("/proc"))
	return found
}

func opens(dir *Dir, err error) string {
	if err == nil {
		err = dir.Close()
	}
	return outcome(err)
}

func outcome(err error) string {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, ErrNotPlain):
		return "not plain"
	case errors.Is(err, os.ErrNotExist):
		return "absent"
	case errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EPERM):
		return err.Error()
	}
	return "refused"
}

// TestLease: who owns a file cannot have its opening go on for ever.
func TestLease(t *testing.T) {
	path := t.TempDir()
	must.OK(t, os.WriteFile(path+"/file", []byte("x"), 0o600))
	held, err := os.Open(path + "/file")
	must.OK(t, err)
	defer held.Close()
	if _, err := unix.FcntlInt(held.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		t.Fatal(err)
	}
	root, err := unix.Open("/", unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	must.OK(t, err)
	defer unix.Close(root)
	fd, err := Inside(root, path+"/file", unix.O_RDONLY|unix.O_NONBLOCK)
	if !errors.Is(err, unix.EAGAIN) {
		t.Errorf("%d, %v", fd, err)
	}
}
