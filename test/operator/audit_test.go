// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestAudit(t *testing.T) {
	f := server.New(t)
	web := f.Enrol("web", "nginx", "web.example.test", "www.example.test")
	f.Enrol("db", "nginx", "db.example.test", "www.example.test")
	web.LogIn()
	types(t, "", "audit").ends(10, "(?m)^db and web may both have www.example.test, for a server$")
	file := filepath.Join(t.TempDir(), "fleet.toml")
	must.OK(t, os.WriteFile(file, []byte("server = \"https://bao.example.test\"\nshared = [\"www.example.test\"]\n"), 0o600))
	types(t, "", "audit", "-f", file).ends(0, "(?m)^nothing found$")
	f.PKIRole(fleettest.PKI, "web.apache", []string{"web.example.test"}, map[string]any{"allow_any_name": true})
	var said struct {
		Findings []struct{ Kind, Text, Remedy string }
	}
	types(t, "", "audit", "-f", file, "--output", "json").read(&said)
	if len(said.Findings) != 1 || said.Findings[0].Kind != "wide" || said.Findings[0].Remedy == "" {
		t.Errorf("%+v", said.Findings)
	}
	types(t, "", "audit", "-f", file+"s").ends(2, "no such file")
}
