// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/testutil/must"
)

func TestCompanionUnitsAreOrderedAfterAgent(t *testing.T) {
	const (
		units          = "usr/lib/systemd/system/"
		memberUnit     = "[Unit]\nPartOf=db.service\n"
		bothAgentUnits = unitfile.Unseal + " " + unitfile.Agent
	)
	for name, tc := range map[string]struct {
		named, other string
		files        map[string]string
		want         string // expected After= value of the other unit
	}{
		"template below an umbrella":            {"db.service", "db@.service", map[string]string{units + "db@.service": memberUnit}, bothAgentUnits},
		"unit that gets the reloads":            {"db.service", "x.service", map[string]string{units + "x.service": "[Unit]\nReloadPropagatedFrom=db.service\n"}, bothAgentUnits},
		"further instances":                     {"db.service", "db@.service", map[string]string{units + "db@.service": "[Unit]\n"}, unitfile.Unseal},
		"other instances of the named template": {"db@a.service", "db@.service", map[string]string{units + "db@.service": memberUnit}, unitfile.Unseal},
		"another program":                       {"db.service", "x@.service", map[string]string{units + "x@.service": "[Unit]\n"}, ""},
		"member before the network":             {"db.service", "db@.service", map[string]string{units + "db@.service": memberUnit + "Before=network.target\n"}, unitfile.Unseal},
		"one instance before the network": {"db.service", "db@.service", map[string]string{
			units + "db@.service": memberUnit, units + "db@a.service.d/early.conf": "[Unit]\nBefore=network.target\n",
		}, unitfile.Unseal},
		"member before the unsealing": {"db.service", "db@.service", map[string]string{
			units + "db@.service": memberUnit + "DefaultDependencies=no\nBefore=local-fs.target\n",
		}, ""},
	} {
		root := t.TempDir()
		writeUnitFiles(t, root, baseUnitFiles)
		writeUnitFiles(t, root, tc.files)
		dir, err := runGeneratorInRoot(t, root, "[[certificate]]\nprofile = \"general\"\n[certificate.service]\nunit = \""+tc.named+"\"\n", []string{"/dev/tpmrm0"})
		must.OK(t, err)
		text, err := os.ReadFile(filepath.Join(dir, tc.other+".d/50-omen-agent.conf"))
		if !os.IsNotExist(err) {
			must.OK(t, err)
		}
		if _, got, _ := strings.Cut(string(text), "\nAfter="); strings.TrimSpace(got) != tc.want {
			t.Errorf("%s: After=%s, want %q", name, got, tc.want)
		}
	}
}
