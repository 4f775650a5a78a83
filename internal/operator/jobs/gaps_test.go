// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestGapsOfMachine(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	nstest.Mount(t, "tmpfs", "/etc", "tmpfs", 0, "")
	type files = map[string]string
	const ownConfig = "# omen-setup has written this file. You can edit it.\n"
	protected := files{
		openBaoConfig:  ownConfig,
		statusSettings: "BAO_ADDR=https://bao\nOMEN_ALERT=/alert\n",
		backupSettings: "OMEN_ALERT=/alert\n OMEN_BACKUP_COPY = \"/copy\"",
	}
	units := []string{openBaoUnit, autoUnsealUnit, statusTimer, backupTimer}
	for name, tc := range map[string]struct {
		changed files
		off     []string
		want    Gaps
	}{
		"nothing is missing":         {},
		"the quick start":            {files{statusSettings: "", backupSettings: ""}, []string{autoUnsealUnit}, Gaps{true, true, true}},
		"set up by hand":             {files{openBaoConfig: "ui = true", statusSettings: "", backupSettings: ""}, []string{autoUnsealUnit}, Gaps{}},
		"a later line clears":        {files{statusSettings: "OMEN_ALERT=/alert\nOMEN_ALERT=''\n"}, nil, Gaps{Alert: true}},
		"a comment sets nothing":     {files{backupSettings: "#OMEN_BACKUP_COPY=/copy\n"}, nil, Gaps{Copy: true}},
		"the fleet check is off":     {nil, []string{statusTimer}, Gaps{Alert: true}},
		"the backup is off":          {nil, []string{backupTimer}, Gaps{Copy: true}},
		"OpenBao has its own seal":   {files{openBaoConfig: ownConfig + `seal "transit" {}`}, []string{autoUnsealUnit}, Gaps{}},
		"Keylime's protected server": {files{openBaoConfig: "", backupConfig: "{}"}, []string{openBaoUnit, autoUnsealUnit, statusTimer}, Gaps{}},
		"Keylime's new server":       {files{openBaoConfig: "", backupConfig: "{}", backupSettings: ""}, []string{openBaoUnit, autoUnsealUnit, statusTimer}, Gaps{Alert: true, Copy: true}},
	} {
		must.OK(t, os.RemoveAll(backupConfig))
		all := maps.Clone(protected)
		maps.Copy(all, tc.changed)
		for path, text := range all {
			must.OK(t, os.MkdirAll(filepath.Dir(path), 0o700))
			must.OK(t, os.WriteFile(path, []byte(text), 0o600))
		}
		for _, unit := range units {
			state := "active"
			if slices.Contains(tc.off, unit) {
				state = "inactive"
			}
			systemd.SetUnit(unit, systemdtest.Properties{"ActiveState": state})
		}
		if got := must.Get(FindGaps(t.Context()))(t); got != tc.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tc.want)
		}
	}
}
