// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestAuditFindings(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	web := f.Enrol("web", "nginx", "web.example.test", "www.example.test")
	f.Enrol("db", "nginx", "db.example.test", "www.example.test")
	web.Login()
	runOmen(t, "", "audit").expect(10, "(?m)^db and web can both request the name www.example.test in a server certificate$")
	file := filepath.Join(t.TempDir(), "fleet.toml")
	must.OK(t, os.WriteFile(file, []byte("server = \"https://bao.example.test\"\nshared = [\"www.example.test\"]\n"), 0o600))
	runOmen(t, "", "audit", "-f", file).expect(0, "(?m)^no problems found$")
	f.WritePKIRole(fleettest.PKIPath, "web.apache", []string{"web.example.test"}, map[string]any{"allow_any_name": true})
	var got struct {
		Findings []struct{ Kind, Text, Remedy string }
	}
	runOmen(t, "", "audit", "-f", file, "--output", "json").decodeJSON(&got)
	if len(got.Findings) != 1 || got.Findings[0].Kind != "wide" || got.Findings[0].Remedy == "" {
		t.Errorf("%+v", got.Findings)
	}
	runOmen(t, "", "audit", "-f", file+"s").expect(2, "no such file")
}
