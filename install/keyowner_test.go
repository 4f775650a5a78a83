// SPDX-License-Identifier: Apache-2.0

package install

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

const webKeyPath = "etc/web/omen/web.key"

// permissions returns the owner, group and mode of a file as "UID:GID MODE". It follows symlinks.
func (h *testHost) permissions(name string) string {
	h.t.Helper()
	info, err := os.Stat(h.resolve(name))
	must.OK(h.t, err)
	stat := info.Sys().(*syscall.Stat_t)
	return fmt.Sprintf("%d:%d %o", stat.Uid, stat.Gid, info.Mode().Perm())
}

// TestKeyInheritsPermissionsOfOriginal checks that the first managed key and all later ones have
// the owner, group and mode of the original key, without any permissions for other users.
func TestKeyInheritsPermissionsOfOriginal(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		uid, gid int
		mode     os.FileMode
		files    Files
		want     string
	}{
		"a service's own":        {serviceUID, 4712, 0o600, Files{}, "4711:4712 600"},
		"a group's":              {0, 4713, 0o640, Files{}, "0:4713 640"},
		"read-only":              {0, 0, 0o400, Files{}, "0:0 400"},
		"open to all":            {0, 4713, 0o664, Files{}, "0:4713 640"},
		"open to all, root's":    {0, 0, 0o644, Files{}, "0:0 600"},
		"in one file":            {serviceUID, 4712, 0o440, Files{Combined: "site.pem"}, "4711:4712 440"},
		"another mode is wanted": {serviceUID, 4712, 0o600, Files{KeyMode: 0o640}, "4711:4712 640"},
		"another user is wanted": {0, 4713, 0o640, Files{Owner: "keylime"}, "4711:4712 600"},
	} {
		for kind, prepare := range map[string]func(Item) Item{"file": func(i Item) Item { return i }, "sealed": withSealedKey} {
			t.Run(name+", "+kind, func(t *testing.T) {
				h := newTestHost(t)
				h.installer.Open = fakeUnseal
				originalPath := "etc/web/omen/web.key"
				if tc.files.Combined != "" {
					originalPath = "etc/web/omen/" + tc.files.Combined
				}
				h.write(originalPath, "original content", tc.mode)
				must.OK(t, os.Chown(h.path(originalPath), tc.uid, tc.gid))
				must.OK(t, os.Chmod(h.path(originalPath), tc.mode))
				for _, step := range []string{"first", "second", "after a boot"} {
					item := prepare(h.webItem())
					item.Files = tc.files
					if step != "after a boot" {
						must.OK(t, h.renew(item))
					} else {
						h.reboot()
						_, err := h.installer.Unseal(t.Context(), fakeUnseal)
						must.OK(t, err)
					}
					if got := h.permissions(originalPath); got != tc.want || h.permissions(webKeyPath) != tc.want {
						t.Errorf("%s: %s, web.key %s", step, got, h.permissions(webKeyPath))
					}
				}
			})
		}
	}
}

// startProcessAs starts a process with the given UID and writes a PID file that root owns. That
// mimics slapd, which starts as root and then drops privileges.
func (h *testHost) startProcessAs(uid int) Service {
	h.t.Helper()
	command := exec.Command("sleep", "1000")
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(uid)}}
	must.OK(h.t, command.Start())
	h.t.Cleanup(func() {
		must.OK(h.t, command.Process.Kill())
		_ = command.Wait() // Wait fails because the process was killed
	})
	h.write("run/web.pid", fmt.Sprintln(command.Process.Pid), 0o644)
	return Service{Action: ActReload, Signal: "USR1", PIDFile: "/run/web.pid", Program: "sleep"}
}

// TestKeyOwnerDefaultsToServiceUser checks that, without a configured owner, the user of
// the running service owns the key. If that user can read the original key, the original owner is
// kept instead.
func TestKeyOwnerDefaultsToServiceUser(t *testing.T) {
	for name, tc := range map[string]struct {
		processUID  int // UID of the running service
		originalUID int // owner of the original key; -1 if there is no key
		want        string
	}{
		"no key yet":                {serviceUID, -1, "4711:4711 600"},
		"its own key":               {serviceUID, serviceUID, "4711:0 600"},
		"a key that it cannot read": {serviceUID, 0, "4711:4711 600"},
		"root reads any":            {0, serviceUID, "4711:0 600"},
		"root's":                    {0, -1, "0:0 600"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			item := h.webItem()
			if tc.originalUID >= 0 {
				h.write(webKeyPath, "original content", 0o600)
				must.OK(t, os.Chown(h.path(webKeyPath), tc.originalUID, 0))
			}
			item.Service = h.startProcessAs(tc.processUID)
			h.installAndCrash(item)
			if got := h.permissions(webKeyPath); got != tc.want {
				t.Errorf("while it runs: %s", got)
			}
		})
	}
}

// If the service's user is unknown, root owns the key. That can explain a failure, but not a service
// that was never started.
func TestGuessedKeyOwnerAddsHintOnlyAfterFailure(t *testing.T) {
	for probe, wantHint := range map[string]bool{"": true, "127.0.0.1:1": false} {
		h := newTestHost(t)
		item := h.webItem()
		item.Service = Service{Action: ActReload, Reload: []string{"/bin/sh", "-c", "echo permission denied; exit 1"}, Probe: probe}
		deliveries, err := Deliver(t.Context(), []Order{{Installer: h.installer, Items: []Item{item}}}, func(Stage) {})
		must.OK(t, err)
		message := fmt.Sprint(deliveries[0].Err, errhint.Of(deliveries[0].Err), deliveries[0].Doubts)
		if strings.Contains(message, `owner = "USER"`) != wantHint {
			t.Errorf("probe %q: %s", probe, message)
		}
	}
}
