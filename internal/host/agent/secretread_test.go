// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/testutil/must"
)

func (h secretsFixture) setMount(uuid string) {
	h.server.mu.Lock()
	defer h.server.mu.Unlock()
	h.server.mount = uuid
}

func TestAbsentSecretIsRemovedOnlyOnItsOwnMount(t *testing.T) {
	h := newSecretsFixture(t, "/dev/shm")
	for name, tc := range map[string]struct {
		mount, own, shared string
		loseStateFile      bool
		want               string
	}{
		"same mount":                 {mount: "first", own: "404", shared: "404"},
		"unmounted":                  {own: "unmounted", shared: "unmounted", want: "old"},
		"only own unanswered":        {mount: "first", own: "unmounted", shared: "shared", want: "old"},
		"rebuilt":                    {mount: "second", own: "404", shared: "404", want: "old"},
		"rebuilt, only shared":       {mount: "second", own: "404", shared: "shared", want: "old"},
		"rebuilt, own":               {mount: "second", own: "new", shared: "404", want: "new"},
		"rebuilt, denied":            {mount: "second", own: "403", shared: "403"},
		"mount unknown":              {own: "404", shared: "404", want: "old"},
		"mount unknown, own":         {own: "new", shared: "404", want: "new"},
		"state file lost":            {mount: "first", own: "404", shared: "404", loseStateFile: true, want: "old"},
		"state file lost and denied": {mount: "first", own: "403", shared: "403", loseStateFile: true},
	} {
		h.setMount("first")
		h.mustFetch("old")
		h.setMount(tc.mount)
		if tc.loseStateFile {
			writePrivateFile(t, filepath.Join(h.tpm.StateDir, stateFileName), "")
		}
		for range 2 { // a failure must not make the host accept the new mount
			err := h.fetch(tc.own, tc.shared)
			h.wantValue(name, tc.want)
			keptOldValue := tc.want == "old"
			if level := h.State().Level; (err != nil) != keptOldValue || (level == alarm.Warning) != (keptOldValue || tc.want == "") {
				t.Errorf("%s: alarm level %s, error %v", name, level, err)
			}
		}
	}
}

func TestMountIsIdentifiedOnlyForNewVersions(t *testing.T) {
	h := newSecretsFixture(t, "/dev/shm")
	for _, step := range []struct {
		name, mount, value string
		wantRequests       int
	}{
		{"first value", "first", "old", 1},
		{"same version", "first", "old", 0},
		{"new version", "first", "new", 1},
		{"same value in a rebuilt mount", "second", "new", 1},
		{"same version again", "second", "new", 0},
	} {
		before := h.server.countRequests("mounts/kv")
		h.setMount(step.mount)
		h.mustFetch(step.value)
		h.wantValue(step.name, step.value)
		if got := h.server.countRequests("mounts/kv") - before; got != step.wantRequests {
			t.Errorf("%s: %d requests for the mount, want %d", step.name, got, step.wantRequests)
		}
		if got := h.loadState().Secrets["wifi"].Mount; got != step.mount {
			t.Errorf("%s: recorded mount %q, want %q", step.name, got, step.mount)
		}
	}
}

func TestHostWithoutValueAcceptsEmptyMount(t *testing.T) {
	h := newSecretsFixture(t, "/dev/shm")
	if err := h.fetch("404", "404"); err != nil || h.State().Secrets[0].Missing == "" {
		t.Errorf("alarms %v, error %v", h.State().Alarms, err)
	}
}

func TestOldKeysStayIfNewKeysCannotBeWritten(t *testing.T) {
	h := newSecretsFixture(t, "/dev/shm")
	h.mustFetch("old")
	must.OK(t, os.Rename(h.file("wifi/psk"), h.file("wifi/older")))
	writeFileAndDirs(t, h.file("wifi/psk/obstacle"), "")
	if err := h.fetch("new", "404"); err == nil {
		t.Error("no error")
	}
	if text, err := os.ReadFile(h.file("wifi/older")); string(text) != "old" {
		t.Errorf("the old key holds %q: %v", text, err)
	}
}

func TestUnlistableSecretsAreNotReportedAsRemoved(t *testing.T) {
	h := newSecretsFixture(t, "/dev/shm")
	writeFileAndDirs(t, h.root()+"/run/omen-agent/other", "")
	makeUnreadable(t, h.file(""))
	if err := h.secrets().RemoveAll(); err == nil {
		t.Error("no error")
	}
}
