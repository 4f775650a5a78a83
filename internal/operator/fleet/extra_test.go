// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"
)

func TestParseSecretsTrustAndQuarantine(t *testing.T) {
	f := mustParse(t, serverLine+"[defaults]\ntrust = true\nsecrets = \"wifi\"\n[group.g]\ntrust = \"any name\"\nsecrets = []\n"+
		"[host.a]\nnginx = \"a.test\"\n[host.b]\ngroup = \"g\"\n[host.c]\ntrust = false\nsecrets = [\"z\", \"y\", \"z\"]\ntenant = \"c.test\"\nquarantine = true\n")
	for i, want := range []string{"nginx secret:wifi trust", "trust-any-name", "tenant secret:y secret:z quarantine"} {
		if got := strings.Join(f.Hosts[i].JoinArgs(), " "); got != want {
			t.Errorf("%s: %s", f.Hosts[i].Name, got)
		}
	}
	for line, want := range map[string]string{
		`trust = "yes"`:         "invalid value for trust",
		`secrets = [1]`:         "secrets is not a list of names",
		`secrets = ["a/../b"]`:  "cannot be the name of a secret",
		`secrets = ["*"]`:       "cannot be the name of a secret",
		`secret = ["a"]`:        "did you mean secrets?",
		`no-trust = ["a.test"]`: "unknown key",
		`quarantine = "true"`:   "invalid value for quarantine",
		`quarantine = true`:     "quarantine needs Keylime's tenant certificate",
	} {
		if _, err := Parse("fleet.toml", []byte(oneHostFile+line)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", line, err)
		}
	}
}
