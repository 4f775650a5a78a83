// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestPushAgentWaitsForItsRegistrar(t *testing.T) {
	const (
		stockUnit  = "keylime_push_model_agent.service"
		pushConfig = "[[certificate]]\nprofile = \"keylime-push-agent\"\n"
		awaitLine  = "ExecStartPre=/usr/bin/omen-agent await-registrar\n"
	)
	for name, tc := range map[string]struct{ config, unit, service, want string }{
		"stock unit":      {pushConfig, stockUnit, "Restart=on-failure\n", awaitLine},
		"restarts always": {pushConfig, stockUnit, "Restart=always\n", awaitLine},
		"never restarts":  {pushConfig, stockUnit, "", awaitLine + "Restart=on-failure\n"},
		"named unit":      {pushConfig + "[certificate.service]\nunit = \"mine.service\"\n", "mine.service", "Restart=always\n", awaitLine},
		"pull agent":      {"[[certificate]]\nprofile = \"keylime-agent\"\n", "keylime_agent.service", "", ""},
	} {
		root := t.TempDir()
		writeUnitFiles(t, root, map[string]string{"usr/lib/systemd/system/" + tc.unit: "[Service]\n" + tc.service})
		dir, err := runGeneratorInRoot(t, root, tc.config, []string{"/dev/tpmrm0"})
		must.OK(t, err)
		text, err := os.ReadFile(filepath.Join(dir, tc.unit+".d/50-omen-registrar.conf"))
		if !os.IsNotExist(err) {
			must.OK(t, err)
		}
		if !strings.HasSuffix(string(text), tc.want) || (len(text) == 0) != (tc.want == "") {
			t.Errorf("%s: the drop-in does not end with %q:\n%s", name, tc.want, text)
		}
	}
}
