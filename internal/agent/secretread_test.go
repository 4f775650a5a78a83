// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/alarm"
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
	if err := h.removeSecrets(); err == nil {
		t.Error("no error")
	}
}
