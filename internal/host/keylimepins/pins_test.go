// SPDX-License-Identifier: Apache-2.0

package keylimepins

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

func TestPinsKeepEffectiveValues(t *testing.T) {
	for name, tc := range map[string]struct {
		program, variable string
		files             keylime.Settings
		count             int
		want              string
	}{
		"defaults":         {count: 5, want: "KEYLIME_AGENT_RUN_AS=keylime:tss"},
		"Red Hat's group":  {files: keylime.Settings{"run_as": "keylime:keylime"}, count: 5, want: "RUN_AS=keylime:keylime"},
		"stays root":       {files: keylime.Settings{"run_as": ""}, want: `run_as is ""`},
		"another log":      {files: keylime.Settings{"ima_ml_path": "/etc/shadow"}, want: "does not pin"},
		"the site's pin":   {files: keylime.Settings{"secure_size": "2m"}, variable: "KEYLIME_AGENT_SECURE_SIZE=2m", count: 4},
		"the site's dir":   {variable: "KEYLIME_AGENT_KEYLIME_DIR=/srv/keylime", count: 4},
		"environment file": {variable: "KEYLIME_AGENT_RUN_AS=", want: "environment file"},
		"root by the unit": {variable: "KEYLIME_AGENT_RUN_AS=root:tss", want: "root:tss"},
		"another file":     {variable: "KEYLIME_AGENT_CONFIG=/etc/agent.conf", want: "replaces its settings"},
		"container":        {program: "/usr/bin/podman", want: "another program"},
	} {
		u := agentUnit{programs: []string{cmp.Or(tc.program, "/usr/bin/keylime_agent")}, environment: []string{tc.variable}, files: tc.files}
		variables, err := u.missingPins()
		if got := fmt.Sprint(variables, err); len(variables) != tc.count || !strings.Contains(got, tc.want) {
			t.Errorf("%s: got %s", name, got)
		}
	}
}

func TestRemoveKeepsEditedDropIn(t *testing.T) {
	root := t.TempDir()
	must.OK(t, os.MkdirAll(filepath.Join(root, "/etc/systemd/system"), 0o755))
	variables := must.Get(agentUnit{programs: []string{"keylime_agent"}}.missingPins())(t)
	must.OK(t, writeDropIn(root, "ours.service", variables))
	must.OK(t, writeDropIn(root, "edited.service", []string{"KEYLIME_DIR=/srv/keylime"}))
	must.OK(t, Remove(t.Context(), root))
	if left := must.Get(filepath.Glob(dropInPath(root, "*")))(t); len(left) != 1 || !strings.Contains(left[0], "edited.service") {
		t.Errorf("got %v", left)
	}
}
