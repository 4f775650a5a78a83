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
		stock = "keylime_push_model_agent.service"
		push  = "[[certificate]]\nprofile = \"keylime-push-agent\"\n"
		gate  = "ExecStartPre=/usr/bin/omen-agent await-registrar\n"
	)
	for name, row := range map[string]struct{ config, unit, service, want string }{
		"stock unit":      {push, stock, "Restart=on-failure\n", gate},
		"restarts always": {push, stock, "Restart=always\n", gate},
		"never restarts":  {push, stock, "", gate + "Restart=on-failure\n"},
		"named unit":      {push + "[certificate.service]\nunit = \"mine.service\"\n", "mine.service", "Restart=always\n", gate},
		"pull agent":      {"[[certificate]]\nprofile = \"keylime-agent\"\n", "keylime_agent.service", "", ""},
	} {
		root := t.TempDir()
		lay(t, root, map[string]string{"usr/lib/systemd/system/" + row.unit: "[Service]\n" + row.service})
		dir, err := runBelow(t, root, row.config, []string{"/dev/tpmrm0"})
		must.OK(t, err)
		text, err := os.ReadFile(filepath.Join(dir, row.unit+".d/50-omen-registrar.conf"))
		if !os.IsNotExist(err) {
			must.OK(t, err)
		}
		if !strings.HasSuffix(string(text), row.want) || (len(text) == 0) != (row.want == "") {
			t.Errorf("%s: the drop-in does not end with %q:\n%s", name, row.want, text)
		}
	}
}
