// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/tpm/latetpm"
)

// A TPM that appears after startup must cause an immediate restart. If the TPM existed at startup
// but the process has no device node for it, the daemon must restart only once per hour.
func TestLateTPMTriggersRestart(t *testing.T) {
	for name, tc := range map[string]struct {
		filesAtStart, filesLater []string // each entry is "node", "tpm" or "tpmrm"
		elapsed                  time.Duration
		wantRestart              bool
	}{
		"none":                       {nil, nil, 100 * time.Hour, false},
		"there":                      {[]string{"tpmrm", "node"}, []string{"tpmrm", "node"}, 100 * time.Hour, false},
		"a link, or no driver":       {[]string{"node"}, []string{"node"}, 0, false},
		"late":                       {nil, []string{"tpmrm"}, 0, true},
		"late, hours after the boot": {nil, []string{"tpmrm"}, 100 * time.Hour, true},
		"of the other class":         {nil, []string{"tpm"}, 0, true},
		"it came for us too":         {nil, []string{"tpmrm", "node"}, 0, false},
		"never a device":             {[]string{"tpmrm"}, []string{"tpmrm"}, 59 * time.Minute, false},
		"never a device, in an hour": {[]string{"tpmrm"}, []string{"tpmrm"}, time.Hour, true},
	} {
		dir := t.TempDir()
		now := 50 * time.Hour
		createFiles := func(names []string) {
			for _, kind := range names {
				path := filepath.Join(dir, "class", kind, "tpmrm7")
				if kind == "node" {
					path = filepath.Join(dir, "tpmrm7")
				}
				must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
				must.OK(t, os.WriteFile(path, nil, 0o600))
			}
		}
		createFiles(tc.filesAtStart)
		device := latetpm.Device{Path: filepath.Join(dir, "tpmrm7"), SysClassDir: filepath.Join(dir, "class")}
		w := (&lateTPMWatcher{device: device, elapsed: func() time.Duration { return now }}).start()
		if err := w.checkRestartNeeded(); err != nil {
			t.Errorf("%s: restart requested at startup: %v", name, err)
		}
		createFiles(tc.filesLater)
		now += tc.elapsed
		if err := w.checkRestartNeeded(); (err != nil) != tc.wantRestart {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The watcher is needed only for TPMs under /dev in a systemd service, because only systemd hides
// devices.
func TestLateTPMWatchRequiresSystemdAndDevice(t *testing.T) {
	for device, invocation := range map[string]string{"/dev/tpmrm0": "", "unix:/run/tpm": "1", "tcp:localhost:2321": "1"} {
		t.Setenv("INVOCATION_ID", invocation)
		if w := newLateTPMWatcher(device); w.device.Path != "" || w.checkRestartNeeded() != nil {
			t.Errorf("%s is waited for", device)
		}
	}
	t.Setenv("INVOCATION_ID", "1")
	if w := newLateTPMWatcher("/dev/tpmrm0"); w.device.Path != "/dev/tpmrm0" || w.device.SysClassDir != "/sys/class" {
		t.Errorf("%+v", w)
	}
}
