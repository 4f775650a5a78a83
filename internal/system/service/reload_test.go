// SPDX-License-Identifier: Apache-2.0

package service

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
)

// writeScript writes an executable shell script and returns its path.
func writeScript(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "script")
	writeFile(t, path, "#!/bin/sh\n"+text, 0o755)
	return path
}

func TestInvalidReloadIsRejected(t *testing.T) {
	notExecutable := filepath.Join(t.TempDir(), "plain")
	writeFile(t, notExecutable, "text", 0o644)
	for name, tc := range map[string]struct {
		program string
		reload  Reload
	}{
		"Keylime by a signal":  {"keylime_verifier", Reload{Signal: "HUP"}},
		"Keylime by a command": {"keylime_verifier.service", Reload{Command: []string{"/bin/true"}}},
		"both":                 {"nginx", Reload{Signal: "HUP", Command: []string{"/bin/true"}}},
		"unsupported signal":   {"nginx", Reload{Signal: "TERM"}},
		"a number":             {"nginx", Reload{Signal: "1"}},
		"not absolute":         {"nginx", Reload{Command: []string{"nginx", "-s", "reload"}}},
		"not executable":       {"nginx", Reload{Command: []string{notExecutable}}},
		"missing":              {"nginx", Reload{Command: []string{"/nonexistent"}}},
	} {
		if err := tc.reload.check(tc.program); err == nil {
			t.Errorf("%s is accepted", name)
		}
		if _, err := Find(t.Context(), Spec{Root: t.TempDir(), Program: tc.program, Reload: tc.reload}); err == nil {
			t.Errorf("%s is found", name)
		}
	}
	if err := (Reload{Signal: "HUP"}).check("keylime_agent"); !errors.Is(err, ErrNoReload) {
		t.Errorf("got %v", err)
	}
}

func findReloadOnly(t *testing.T, spec Spec) Controller {
	t.Helper()
	root := t.TempDir() // with a root other than "/", Find does not query systemd
	writeUsers(t, root)
	spec.Root = root
	controller, err := Find(t.Context(), spec)
	must.OK(t, err)
	t.Cleanup(controller.Close)
	return controller
}

// The arguments must not be interpreted by a shell, and omen-agent's environment must not leak to
// the command.
func TestReloadCommandRunsIsolated(t *testing.T) {
	t.Setenv("BAO_TOKEN", "secret")
	out := filepath.Join(t.TempDir(), "out")
	command := []string{writeScript(t, `printf '%s\n' "$#" "$1" "$(pwd)" "$BAO_TOKEN" >"$2"`), "a; rm -rf $HOME `b`", out}
	s := findReloadOnly(t, Spec{Reload: Reload{Command: command}})
	must.OK(t, s.Reload(t.Context(), Reload{}))
	text, err := os.ReadFile(out)
	if want := "2\na; rm -rf $HOME `b`\n/\n\n"; err != nil || string(text) != want {
		t.Errorf("%q, %v", text, err)
	}
	if s.Name() != command[0] || s.Account().UID != 0 || s.Alive(t.Context()) != nil || s.Startable(t.Context(), nil) != nil {
		t.Error("unexpected name, account or state of a reload-only service")
	}
}

// The error must contain only the end of the command's output, with control characters replaced.
func TestFailedReloadCommandReportsOutputTail(t *testing.T) {
	s := findReloadOnly(t, Spec{Reload: Reload{Command: []string{writeScript(t, "head -c 300000 /dev/zero | tr '\\0' 'x'; printf '\\033[1mbad\\nconfiguration'; exit 3")}}})
	err := s.Restart(t.Context())
	if err == nil || !strings.Contains(err.Error(), "exit status 3") || !strings.HasSuffix(err.Error(), "x\uFFFD[1mbad configuration") {
		t.Fatalf("got %v", err)
	}
	if len(err.Error()) > 1000 || strings.ContainsAny(err.Error(), "\x1b\n") {
		t.Errorf("%d bytes: %q", len(err.Error()), err)
	}
}

// This test reloads a real nginx, which must replace its workers but keep its master process.
func TestReloadSignalsProcessInPIDFile(t *testing.T) {
	testenv.Require(t, testenv.Root(), testenv.Program("nginx"))
	nginx, err := exec.LookPath("nginx")
	if err != nil {
		if nginx, err = exec.LookPath("/usr/sbin/nginx"); err != nil {
			t.Fatal("nginx is missing: make setup")
		}
	}
	dir := t.TempDir()
	pidFile, config := filepath.Join(dir, "nginx.pid"), filepath.Join(dir, "nginx.conf")
	listen := filepath.Join(dir, "socket")
	writeFile(t, config, fmt.Sprintf("daemon off; pid %s; error_log stderr; events {} http { access_log off; server { listen unix:%s; } }", pidFile, listen), 0o644)
	command := exec.Command(nginx, "-p", dir, "-e", "stderr", "-c", config)
	must.OK(t, command.Start())
	master := command.Process.Pid
	t.Cleanup(func() {
		_ = command.Process.Signal(syscall.SIGTERM) // also stops the workers
		_ = command.Wait()
	})
	workers := func() []int { return childrenOf(t, master) }
	wait.For(t, time.Minute, "nginx runs", func() bool {
		_, err := os.Stat(pidFile)
		return err == nil && len(workers()) > 0
	})
	before := workers()

	// Use "/" as the root, because pidFile is a real path.
	s, err := newReloadOnly(Spec{Root: "/", Program: "nginx", PIDFile: pidFile, User: "root", Reload: Reload{Signal: "HUP"}})
	must.OK(t, err)
	must.OK(t, s.Startable(t.Context(), nil))
	must.OK(t, s.Reload(t.Context(), Reload{}))
	wait.For(t, time.Minute, "new workers", func() bool {
		current := workers()
		return len(current) > 0 && current[0] != before[0]
	})
	if p, err := readProcess(master); err != nil || p.isZombie() {
		t.Errorf("the master has ended: %v", err)
	}
	since, err := s.Since(t.Context())
	if err != nil || time.Since(since) > time.Minute || time.Since(since) < 0 {
		t.Errorf("since %v, %v", since, err)
	}
	backdate(t, pidFile) // the same effect as a clock that jumps forward
	for _, err := range []error{s.Reload(t.Context(), Reload{}), s.Alive(t.Context())} {
		if hint := errhint.Of(err); hint != oldPIDFileHint {
			t.Errorf("with an old PID file: got %v and the hint %q", err, hint)
		}
	}
	writeFile(t, pidFile, fmt.Sprint(os.Getpid()), 0o644)
	if err := errors.Join(s.Reload(t.Context(), Reload{}), s.Alive(t.Context())); err == nil {
		t.Error("a pid file that names another program was accepted")
	}
}

func childrenOf(t *testing.T, pid int) []int {
	t.Helper()
	all, err := allProcesses()
	must.OK(t, err)
	var children []int
	for _, p := range all {
		if p.parent == pid && !p.isZombie() {
			children = append(children, p.pid)
		}
	}
	return children
}

// TestReadAs checks access through the owner, a supplementary group, directory permissions and
// symlinks.
func TestReadAs(t *testing.T) {
	testenv.Require(t, testenv.Root())
	root := t.TempDir()
	must.OK(t, os.Chmod(root, 0o755))
	for name, file := range map[string]struct {
		mode, dirMode os.FileMode
		uid, gid      int
	}{
		"own":         {0o600, 0o711, 4711, 4712},
		"root's":      {0o600, 0o711, 0, 0},
		"group's":     {0o640, 0o711, 0, 4713},
		"other group": {0o640, 0o711, 0, 4714},
		"closed way":  {0o644, 0o700, 4711, 4712},
		"everybody's": {0o644, 0o711, 0, 0},
	} {
		dir := filepath.Join(root, name)
		path := filepath.Join(dir, "file")
		must.OK(t, os.Mkdir(dir, 0o755))
		must.OK(t, os.WriteFile(path, []byte(name), file.mode))
		must.OK(t, os.Chown(path, file.uid, file.gid))
		must.OK(t, os.Chmod(dir, file.dirMode))
	}
	must.OK(t, os.Symlink("/own", filepath.Join(root, "link")))
	must.OK(t, syscall.Mkfifo(filepath.Join(root, "pipe"), 0o666))
	keylime := account.Account{Name: "keylime", UID: 4711, GID: 4712, Groups: []int{4713}}
	for name, wantOK := range map[string]bool{
		"/own/file": true, "/link/file": true, "/group's/file": true, "/everybody's/file": true,
		"/root's/file": false, "/other group/file": false, "/closed way/file": false, "/pipe": false, "/absent": false,
	} {
		content, err := ReadAs(root, keylime, name, 100)
		if wantOK != (err == nil && len(content) > 0) {
			t.Errorf("%s: %q, %v", name, content, err)
		}
		if content, err := ReadAs(root, account.Account{Name: "root"}, name, 100); strings.HasSuffix(name, "file") && (err != nil || len(content) == 0) {
			t.Errorf("root at %s: %v", name, err)
		}
	}
	if _, err := ReadAs(root, keylime, "/own/file", 2); err == nil {
		t.Error("a file larger than the limit was read")
	}
	if _, err := os.ReadFile(filepath.Join(root, "root's/file")); err != nil {
		t.Errorf("this process is not root any more: %v", err)
	}
}

func TestCheckExecutable(t *testing.T) {
	testenv.Require(t, testenv.Root())
	root := t.TempDir()
	must.OK(t, os.Chmod(root, 0o755))
	nobody := account.Account{Name: "nobody", UID: 65534, GID: 65534}
	for mode, wantOK := range map[os.FileMode]bool{0o755: true, 0o700: false, 0o644: false} {
		path := filepath.Join(root, "program")
		writeFile(t, path, "#!/bin/sh\n", mode)
		if err := checkExecutable(root, nobody, "/program"); wantOK != (err == nil) {
			t.Errorf("%o: %v", mode, err)
		}
		must.OK(t, os.Remove(path))
	}
}

// TestSandboxSettingHiding checks which of systemd's sandbox settings hide a path.
func TestSandboxSettingHiding(t *testing.T) {
	const key = "/etc/keylime/certs/verifier.key"
	mountEntry := func(path string) [][]any { return [][]any{{path, "ro"}} }
	for want, properties := range map[string]map[string]any{
		"":                    {"ProtectSystem": "strict", "ReadOnlyPaths": []string{"/etc"}, "InaccessiblePaths": []string{"/etc/keylime/certs2", "-/srv"}, "ProtectHome": "yes", "PrivateTmp": true},
		"InaccessiblePaths":   {"InaccessiblePaths": []string{"-/etc/keylime/certs/"}},
		"TemporaryFileSystem": {"TemporaryFileSystem": mountEntry("/etc/keylime")},
		"RootDirectory":       {"RootDirectory": "/srv/root"},
		"RootImage":           {"RootImage": "/srv/root.img"},
	} {
		if got := sandboxSettingHiding(properties, key); got != want {
			t.Errorf("hidden by %q, not %q", got, want)
		}
	}
	bound := map[string]any{"TemporaryFileSystem": mountEntry("/etc:ro"), "BindReadOnlyPaths": [][]any{{"/srv/x", "/etc/keylime/certs", false, uint64(0)}}}
	if got := sandboxSettingHiding(bound, key); got != "" {
		t.Errorf("a bind-mounted path is hidden by %q", got)
	}
	for dir, setting := range map[string]map[string]any{"/home/x": {"ProtectHome": "tmpfs"}, "/tmp/x": {"PrivateTmp": true}} {
		if sandboxSettingHiding(setting, dir) == "" {
			t.Errorf("%s is seen under %v", dir, setting)
		}
	}
}
