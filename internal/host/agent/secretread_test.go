// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/testutil/must"
)

func (f secretsFixture) setMount(uuid string) {
	f.server.mu.Lock()
	defer f.server.mu.Unlock()
	f.server.kvMountUUID = uuid
}

func TestSecretSurvivesRecreatedKVMount(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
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
		f.setMount("first")
		f.mustFetch("old")
		f.setMount(tc.mount)
		if tc.loseStateFile {
			writePrivateFile(t, filepath.Join(f.tpm.StateDir, stateFileName), "")
		}
		for range 2 { // repeat, to check that a failed fetch does not record the new mount
			err := f.fetch(tc.own, tc.shared)
			f.wantValue(name, tc.want)
			keptOldValue := tc.want == "old"
			if level := f.State().Level; (err != nil) != keptOldValue || (level == alarm.Warning) != (keptOldValue || tc.want == "") {
				t.Errorf("%s: alarm level %s, error %v", name, level, err)
			}
		}
	}
}

func TestUnchangedSecretSkipsMountLookup(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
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
		before := f.server.countRequests("mounts/kv")
		f.setMount(step.mount)
		f.mustFetch(step.value)
		f.wantValue(step.name, step.value)
		if got := f.server.countRequests("mounts/kv") - before; got != step.wantRequests {
			t.Errorf("%s: %d requests for the mount, want %d", step.name, got, step.wantRequests)
		}
		if got := f.loadState().Secrets["wifi"].Mount; got != step.mount {
			t.Errorf("%s: recorded mount %q, want %q", step.name, got, step.mount)
		}
	}
}

func TestNeverFetchedSecretMayBeAbsent(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	if err := f.fetch("404", "404"); err != nil || f.State().Secrets[0].Missing == "" {
		t.Errorf("alarms %v, error %v", f.State().Alarms, err)
	}
}

func TestFailedSecretWriteKeepsOldFiles(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.mustFetch("old")
	must.OK(t, os.Rename(f.file("wifi/psk"), f.file("wifi/older")))
	writeFileWithParents(t, f.file("wifi/psk/obstacle"), "")
	if err := f.fetch("new", "404"); err == nil {
		t.Error("no error")
	}
	if text, err := os.ReadFile(f.file("wifi/older")); string(text) != "old" {
		t.Errorf("the old key holds %q: %v", text, err)
	}
}

func TestRemoveAllFailsOnUnreadableSecretsDir(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	writeFileWithParents(t, f.root()+"/run/omen-agent/other", "")
	makeUnreadable(t, f.file(""))
	if err := f.secrets().RemoveAll(); err == nil {
		t.Error("no error")
	}
}
