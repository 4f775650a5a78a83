// SPDX-License-Identifier: Apache-2.0

package config

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

const trustTable = "\n[[certificate]]\nname = \"trust\"\nprofile = \"trust\"\n"

func TestSystemTrust(t *testing.T) {
	anyName := strings.Replace(trustTable, `profile = "trust"`, `profile = "trust-any-name"`, 1)
	alone, _, _ := strings.Cut(spire, "[[certificate]]")
	for name, row := range map[string]struct {
		text, profile, fault string
		others               int
	}{
		"none":         {text: spire, others: 2},
		"beside":       {text: spire + trustTable, profile: "trust", others: 2},
		"any name":     {text: spire + anyName, profile: "trust-any-name", others: 2},
		"alone":        {text: alone + trustTable, profile: "trust"},
		"both":         {text: spire + trustTable + anyName, fault: `duplicate name "trust"`},
		"other anchor": {text: spire + trustTable + "anchor = \"DIR/ca.pem\"\n", fault: "no other keys"},
		"a service":    {text: spire + trustTable + "[certificate.service]\nunit = \"nginx\"\n", fault: "no other keys"},
		"other name":   {text: spire + strings.Replace(trustTable, "trust", "roots", 1), fault: "a fixed name"},
	} {
		c, err := load(t, row.text)
		switch {
		case (err != nil) != (row.fault != "") || err != nil && !strings.Contains(err.Error(), row.fault):
			t.Errorf("%s: %v", name, err)
		case err == nil && (c.SystemTrust() != row.profile || len(c.Certificates) != row.others):
			t.Errorf("%s: %q, and %d certificates", name, c.SystemTrust(), len(c.Certificates))
		}
	}
}

// A host that has described a program "trust" keeps its certificate, and its store is left alone.
func TestProgramCalledTrust(t *testing.T) {
	dir := folder(t)
	must.OK(t, os.Mkdir(dir+"/programs", 0o755))
	write(t, dir+"/programs/trust.toml", "[service]\naction = \"none\"\n", 0o644)
	write(t, dir+"/agent.toml", strings.ReplaceAll(spire+trustTable, "DIR", dir), 0o644)
	if c, err := Load(dir + "/agent.toml"); err != nil || c.SystemTrust() != "" || len(c.Certificates) != 3 {
		t.Errorf("%+v, %v", c, err)
	}
}
