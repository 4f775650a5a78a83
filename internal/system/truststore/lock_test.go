// SPDX-License-Identifier: Apache-2.0

package truststore

import (
	"bufio"
	"context"
	"crypto/x509"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// asNobody returns a command that runs as an unprivileged user who can enter the host's root directory.
func (h *fakeHost) asNobody(args ...string) *exec.Cmd {
	h.t.Helper()
	for _, dir := range []string{h.Root, filepath.Dir(h.Root)} {
		must.OK(h.t, os.Chmod(dir, 0o755))
	}
	command := exec.CommandContext(h.t.Context(), args[0], args[1:]...)
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	return command
}

// whileUpdating adds a root, and calls during while the store is locked.
func (h *fakeHost) whileUpdating(root *x509.Certificate, during func()) {
	h.t.Helper()
	store := Store{Root: h.Root, Run: func(context.Context, []string) error {
		during()
		return nil
	}}
	must.OK(h.t, store.Sync(h.t.Context(), []*x509.Certificate{root}, h))
}

func TestLocalUserCannotBlockRootRemoval(t *testing.T) {
	testenv.Require(t, testenv.Root())
	h := newFakeHost(t, localCADir+"/theirs.crt", updateCommand)
	h.checkSync(updateCommand, newRoot(t))
	user := h.asNobody("flock", "--no-fork", h.path(localCADir), "sh", "-c", "echo; exec sleep 100")
	output, err := user.StdoutPipe()
	must.OK(t, err)
	must.OK(t, user.Start())
	t.Cleanup(func() { _ = user.Wait() }) // canceling t.Context() has already killed the process
	if _, err := bufio.NewReader(output).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	must.OK(t, h.Sync(ctx, nil, h))
	if remaining, err := h.Roots(); err != nil || len(remaining) > 0 {
		t.Errorf("%d roots are left: %v", len(remaining), err)
	}
}

func TestLocalUserCannotOpenOrCreateLockFile(t *testing.T) {
	testenv.Require(t, testenv.Root())
	h := newFakeHost(t, localCADir+"/theirs.crt", updateCommand)
	wantDenied := func() {
		t.Helper()
		command := h.asNobody("flock", "--nonblock", h.path(lockFile), "true")
		command.Env = []string{"LC_ALL=C"}
		if output, _ := command.CombinedOutput(); !strings.Contains(string(output), "Permission denied") {
			t.Errorf("flock as nobody: %q", output)
		}
	}
	h.whileUpdating(newRoot(t), wantDenied)
	if _, err := os.Lstat(h.path(lockFile)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the lock file is left behind: %v", err)
	}
	wantDenied()
}

func TestNoOpSyncTakesNoLock(t *testing.T) {
	h := newFakeHost(t, localCADir+"/theirs.crt", updateCommand)
	root := newRoot(t)
	h.whileUpdating(root, func() {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if err := h.Sync(ctx, []*x509.Certificate{root}, new(fakeHost)); err != nil {
			t.Errorf("nothing to change: %v", err)
		}
		if err := h.Sync(ctx, nil, new(fakeHost)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a change while the store is locked: %v", err)
		}
	})
}

// Each caller has its own journal, like agents with different state directories.
func TestConcurrentSyncsAreSerialized(t *testing.T) {
	h := newFakeHost(t, localCADir+"/theirs.crt", updateCommand)
	var running atomic.Int32
	store := Store{Root: h.Root, Run: func(context.Context, []string) error {
		defer running.Add(-1)
		if running.Add(1) > 1 {
			return errors.New("two updates run at once")
		}
		roots, err := h.Roots()
		if err == nil && len(roots) != 1 {
			err = errors.New("another caller changed the directory during the update")
		}
		return err
	}}
	var group sync.WaitGroup
	for range 4 {
		roots := []*x509.Certificate{newRoot(t)}
		group.Go(func() {
			journal := new(fakeHost)
			for range 5 {
				if err := store.Sync(t.Context(), roots, journal); err != nil {
					t.Error(err)
				}
			}
		})
	}
	group.Wait()
}
