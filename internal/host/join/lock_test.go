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
	"funlab.casa/omen/internal/testutil/testenv"
)

func openTestConfigDir(t *testing.T, dir string) *configDir {
	t.Helper()
	d, err := openConfigDir(dir+"/agent.toml", slog.New(slog.DiscardHandler))
	must.OK(t, err)
	t.Cleanup(d.close)
	return d
}

func commandAsNobody(name string, args ...string) *exec.Cmd {
	command := exec.Command(name, args...)
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	return command
}

func TestUnprivilegedUserCannotBlockJoin(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dir := t.TempDir()
	must.OK(t, os.Chmod(dir, 0o755))
	must.OK(t, os.Chmod(filepath.Dir(dir), 0o755))
	lockHolder := commandAsNobody("flock", "--no-fork", dir, "sh", "-c", "echo; exec cat")
	input, err := lockHolder.StdinPipe()
	must.OK(t, err)
	output, err := lockHolder.StdoutPipe()
	must.OK(t, err)
	must.OK(t, lockHolder.Start())
	defer lockHolder.Wait()
	defer input.Close()
	_, err = bufio.NewReader(output).ReadString('\n')
	must.OK(t, err)

	must.OK(t, openTestConfigDir(t, dir).lock(t.Context(), time.Second))

	catOutput, err := commandAsNobody("cat", dir+"/"+lockName).CombinedOutput()
	if err == nil || !strings.Contains(string(catOutput), "Permission denied") {
		t.Errorf("an unprivileged user opens the lock file: %v, %s", err, catOutput)
	}
}

func TestLockTimeoutErrorIncludesPath(t *testing.T) {
	dir := t.TempDir()
	first, second := openTestConfigDir(t, dir), openTestConfigDir(t, dir)
	must.OK(t, first.lock(t.Context(), time.Second))
	err := second.lock(t.Context(), time.Millisecond)
	if err == nil || !strings.Contains(err.Error(), dir+"/"+lockName) {
		t.Fatalf("second lock: %v", err)
	}

	first.unlock()
	must.OK(t, second.lock(t.Context(), time.Second))
	second.unlock()
	if leftovers := listTree(t, dir); leftovers != "" {
		t.Errorf("the lock leaves %s", leftovers)
	}
}

func TestLockFailsOnRemovedLockFile(t *testing.T) {
	dir := t.TempDir()
	first, second, third := openTestConfigDir(t, dir), openTestConfigDir(t, dir), openTestConfigDir(t, dir)
	must.OK(t, first.lock(t.Context(), time.Second))
	staleLockFile, err := second.OpenAppend(lockName, 0o600)
	must.OK(t, err)
	defer staleLockFile.Close()
	first.unlock()
	must.OK(t, third.lock(t.Context(), time.Second))
	if locked, err := second.lockFile(staleLockFile); locked || err != nil {
		t.Errorf("locked a removed file: %t, %v", locked, err)
	}
}
