// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/shared/alarm"
)

func (h secretHost) setMount(uuid string) {
	h.server.mutex.Lock()
	defer h.server.mutex.Unlock()
	h.server.mount = uuid
}

func TestAbsentSecretIsRemovedOnlyOnItsOwnMount(t *testing.T) {
	h := newSecretHost(t, "/dev/shm")
	for name, row := range map[string]struct {
		mount, own, shared string
		forget             bool // the state file is lost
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
		"state file lost":            {mount: "first", own: "404", shared: "404", forget: true, want: "old"},
		"state file lost and denied": {mount: "first", own: "403", shared: "403", forget: true},
	} {
		h.setMount("first")
		h.mustFetch("old")
		h.setMount(row.mount)
		if row.forget {
			write(t, filepath.Join(h.tpm.StateDir, memoryName), "")
		}
		for range 2 { // a failure must not make the host accept the new mount
			err := h.fetch(row.own, row.shared)
			h.want(name, row.want)
			kept := row.want == "old"
			if level := h.State().Level; (err != nil) != kept || (level == alarm.Warning) != (kept || row.want == "") {
				t.Errorf("%s: alarm level %s, error %v", name, level, err)
			}
		}
	}
}

func TestMountIsIdentifiedOnlyForNewVersions(t *testing.T) {
	h := newSecretHost(t, "/dev/shm")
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
		before := h.server.asked("mounts/kv")
		h.setMount(step.mount)
		h.mustFetch(step.value)
		h.want(step.name, step.value)
		if got := h.server.asked("mounts/kv") - before; got != step.wantRequests {
			t.Errorf("%s: %d requests for the mount, want %d", step.name, got, step.wantRequests)
		}
		if got := h.recall().Secrets["wifi"].Mount; got != step.mount {
			t.Errorf("%s: recorded mount %q, want %q", step.name, got, step.mount)
		}
	}
}

func TestHostWithoutValueAcceptsEmptyMount(t *testing.T) {
	h := newSecretHost(t, "/dev/shm")
	if err := h.fetch("404", "404"); err != nil || h.State().Secrets[0].Missing == "" {
		t.Errorf("alarms %v, error %v", h.State().Alarms, err)
	}
}

func TestOldKeysStayIfNewKeysCannotBeWritten(t *testing.T) {
	h := newSecretHost(t, "/dev/shm")
	h.mustFetch("old")
	if err := os.Rename(h.file("wifi/psk"), h.file("wifi/older")); err != nil {
		t.Fatal(err)
	}
	place(t, h.file("wifi/psk/obstacle"), "")
	if err := h.fetch("new", "404"); err == nil {
		t.Error("no error")
	}
	if text, err := os.ReadFile(h.file("wifi/older")); string(text) != "old" {
		t.Errorf("the old key holds %q: %v", text, err)
	}
}

func TestUnlistableSecretsAreNotReportedAsRemoved(t *testing.T) {
	h := newSecretHost(t, "/dev/shm")
	place(t, h.root()+"/run/omen-agent/other", "")
	makeUnreadable(t, h.file(""))
	if err := h.secrets().RemoveAll(); err == nil {
		t.Error("no error")
	}
}
