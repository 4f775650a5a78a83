// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/testutil/must"
)

func TestKeylimeAgentIsDelayedOnlyWithAttestPrograms(t *testing.T) {
	const pullConfig = "[[certificate]]\nprofile = \"keylime-agent\"\n"
	for name, tc := range map[string]struct {
		config, unitFile   string
		hasHook, isDelayed bool
	}{
		"packaged unit":       {pullConfig, "usr/lib/systemd/system/keylime_agent.service", true, true},
		"unit of omen-setup":  {pullConfig, "etc/systemd/system/keylime_agent.service", true, true},
		"named unit":          {pullConfig + "service.unit = \"mine.service\"\n", "etc/systemd/system/mine.service", true, true},
		"generated unit":      {pullConfig + "service.unit = \"mine.service\"\n", "run/systemd/generator/mine.service", true, true},
		"without the setting": {pullConfig, "usr/lib/systemd/system/keylime_agent.service", false, false},
		"without its unit":    {pullConfig, "etc/systemd/system/mine.service", true, false},
		"push agent":          {"[[certificate]]\nprofile = \"keylime-push-agent\"\n", "usr/lib/systemd/system/keylime_push_model_agent.service", true, false},
	} {
		root := t.TempDir()
		writeUnitFiles(t, root, map[string]string{tc.unitFile: "[Service]\nExecStart=/usr/bin/keylime_agent\n"})
		if tc.hasHook {
			writeUnitFiles(t, root, map[string]string{programfiles.AptHookFile: programfiles.AptHook})
		}
		dir := must.Get(runGeneratorInRoot(t, root, tc.config, []string{defaultDevice}))(t)
		unit := filepath.Base(tc.unitFile)
		text, _ := os.ReadFile(filepath.Join(dir, "multi-user.target.wants", unitfile.Delay))
		startsUnit := strings.Contains(string(text), `start --no-block "$$0"' "`+unit+`"`)
		hasCondition := pathExists(filepath.Join(dir, unit+".d", unitfile.DelayDropIn))
		if startsUnit != tc.isDelayed || hasCondition != tc.isDelayed {
			t.Errorf("%s: got\n%s", name, readDropIns(t, dir))
		}
	}
}
