// SPDX-License-Identifier: Apache-2.0

package statedir

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestUnreadableFileIsNeitherAbsentNorCorrupt(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.WriteFile(dir+"/valid", []byte(`"new"`), 0o600))
	must.OK(t, os.WriteFile(dir+"/corrupt", []byte("{"), 0o600))
	must.OK(t, os.Symlink("loop", dir+"/loop"))
	type result struct {
		value                          string
		mayExist, failed, isUnreadable bool
	}
	for name, want := range map[string]result{
		"valid":     {"new", true, false, false},
		"absent":    {"old", false, false, false},
		"corrupt":   {"old", true, true, false},
		"loop/file": {"old", true, true, true},
	} {
		file := filepath.Join(dir, name)
		value := "old"
		err := ReadJSON(file, &value)
		if got := (result{value, MayExist(file), err != nil, IsUnreadable(err)}); got != want {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
	if _, err := List(dir + "/loop"); err == nil {
		t.Error("an unreadable directory counts as empty")
	}
}
