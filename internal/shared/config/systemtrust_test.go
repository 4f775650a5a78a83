// SPDX-License-Identifier: Apache-2.0

package config

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

const trustTable = "\n[[certificate]]\nname = \"trust\"\nprofile = \"trust\"\n"

func TestValidateSystemTrustTable(t *testing.T) {
	anyNameTable := strings.Replace(trustTable, `profile = "trust"`, `profile = "trust-any-name"`, 1)
	configWithoutCerts, _, _ := strings.Cut(baseConfig, "[[certificate]]")
	for name, tc := range map[string]struct {
		text, wantProfile, wantErr string
		wantCerts                  int
	}{
		"none":                 {text: baseConfig, wantCerts: 2},
		"with certificates":    {text: baseConfig + trustTable, wantProfile: "trust", wantCerts: 2},
		"any name":             {text: baseConfig + anyNameTable, wantProfile: "trust-any-name", wantCerts: 2},
		"without certificates": {text: configWithoutCerts + trustTable, wantProfile: "trust"},
		"both":                 {text: baseConfig + trustTable + anyNameTable, wantErr: `duplicate name "trust"`},
		"other anchor":         {text: baseConfig + trustTable + "anchor = \"DIR/ca.pem\"\n", wantErr: "no other keys"},
		"a service":            {text: baseConfig + trustTable + "[certificate.service]\nunit = \"nginx\"\n", wantErr: "no other keys"},
		"other name":           {text: baseConfig + strings.Replace(trustTable, "trust", "roots", 1), wantErr: "a fixed name"},
	} {
		c, err := loadText(t, tc.text)
		switch {
		case (err != nil) != (tc.wantErr != "") || err != nil && !strings.Contains(err.Error(), tc.wantErr):
			t.Errorf("%s: %v", name, err)
		case err == nil && (c.SystemTrust() != tc.wantProfile || len(c.Certificates) != tc.wantCerts):
			t.Errorf("%s: %q, and %d certificates", name, c.SystemTrust(), len(c.Certificates))
		}
	}
}

// TestCustomProfileNamedTrustTakesPrecedence checks that a host with a custom profile named "trust"
// keeps that certificate, and that its system trust store is not changed.
func TestCustomProfileNamedTrustTakesPrecedence(t *testing.T) {
	dir := newConfigDir(t)
	must.OK(t, os.Mkdir(dir+"/programs", 0o755))
	writeFile(t, dir+"/programs/trust.toml", "[service]\naction = \"none\"\n", 0o644)
	writeFile(t, dir+"/agent.toml", strings.ReplaceAll(baseConfig+trustTable, "DIR", dir), 0o644)
	if c, err := Load(dir + "/agent.toml"); err != nil || c.SystemTrust() != "" || len(c.Certificates) != 3 {
		t.Errorf("%+v, %v", c, err)
	}
}
