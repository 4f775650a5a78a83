// SPDX-License-Identifier: Apache-2.0

package join

import (
	"bufio"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

func openTestPlace(t *testing.T, dir string) *place {
	t.Helper()
	p, err := openPlace(dir+"/agent.toml", slog.New(slog.DiscardHandler))
	must.OK(t, err)
	t.Cleanup(p.close)
	return p
}

func asNobody(name string, args ...string) *exec.Cmd {
	command := exec.Command(name, args...)
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	return command
}

func TestUnprivilegedUserCannotBlockJoin(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.Chmod(dir, 0o755))
	must.OK(t, os.Chmod(filepath.Dir(dir), 0o755))
	user := asNobody("flock", "--no-fork", dir, "sh", "-c", "echo; exec cat")
	input, err := user.StdinPipe()
	must.OK(t, err)
	output, err := user.StdoutPipe()
	must.OK(t, err)
	must.OK(t, user.Start())
	defer user.Wait()
	defer input.Close()
	_, err = bufio.NewReader(output).ReadString('\n')
	must.OK(t, err)

	must.OK(t, openTestPlace(t, dir).lock(t.Context(), time.Second))

	said, err := asNobody("cat", dir+"/"+lockName).CombinedOutput()
	if err == nil || !strings.Contains(string(said), "Permission denied") {
		t.Errorf("an unprivileged user opens the lock file: %v, %s", err, said)
	}
}

func TestLockTimesOutAndNamesTheFile(t *testing.T) {
	dir := t.TempDir()
	first, second := openTestPlace(t, dir), openTestPlace(t, dir)
	must.OK(t, first.lock(t.Context(), time.Second))
	err := second.lock(t.Context(), time.Millisecond)
	if err == nil || !strings.Contains(err.Error(), dir+"/"+lockName) {
		t.Fatalf("second lock: %v", err)
	}

	first.unlock()
	must.OK(t, second.lock(t.Context(), time.Second))
	second.unlock()
	if left := list(t, dir); left != "" {
		t.Errorf("the lock leaves %s", left)
	}
}

func TestRemovedLockFileDoesNotCount(t *testing.T) {
	dir := t.TempDir()
	first, second, third := openTestPlace(t, dir), openTestPlace(t, dir), openTestPlace(t, dir)
	must.OK(t, first.lock(t.Context(), time.Second))
	stale, err := second.Append(lockName, 0o600)
	must.OK(t, err)
	defer stale.Close()
	first.unlock()
	must.OK(t, third.lock(t.Context(), time.Second))
	if locked, err := second.lockFile(stale); locked || err != nil {
		t.Errorf("locked a removed file: %t, %v", locked, err)
	}
}
