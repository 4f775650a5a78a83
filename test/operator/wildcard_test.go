// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
)

const appsWildcard = "*.apps.example.test"

func TestWildcardRoleSignsNoNeighbour(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.StoreJoinDocument()
	file := writeFleetFile(t, numberedHostTable(3, fmt.Sprintf(", %q", appsWildcard)))
	runOmen(t, "", "apply", "-f", file, "-y").expect(0)
	runOmen(t, "", "plan", "-f", file).expect(0)
	runOmen(t, "", "audit", "-f", file).expect(0)
	for name, want := range map[string]bool{
		appsWildcard: true, "web3.example.test": true,
		"a.apps.example.test": false, "apps.example.test": false, "*.example.test": false, "*.a.apps.example.test": false,
		"a*.apps.example.test": false, "*.web3.example.test": false,
	} {
		if f.CanSign("web3.nginx", name) != want {
			t.Errorf("the role signs %s: %t", name, !want)
		}
	}
	if imported := runOmen(t, "", "import", "--file", "-"); !strings.Contains(imported.stdout, `"web3.example.test", "`+appsWildcard+`"`) {
		t.Errorf("omen import printed:\n%s%s", imported.stdout, imported.stderr)
	}

	f.Enrol("shop", "nginx", "shop.apps.example.test")
	runOmen(t, "", "audit", "-f", file).expect(10, `web3 can request \*.apps.example.test, which covers shop.apps.example.test`)
	runOmen(t, "", "plan", "-f", file, "web3").expect(0) // grants nothing new
	runOmen(t, "", "plan", "-f", file).expect(2, "covers shop.apps.example.test")
}

func TestRevocationFindsWildcardCertificates(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	web := f.Enrol("web", "nginx", appsWildcard)
	f.Patch(fleettest.PKIPath+"/roles/web.nginx", map[string]any{"allow_wildcard_certificates": true})
	serial := web.Renew(fleettest.PKIPath, "web.nginx", appsWildcard)
	runOmen(t, "", "quarantine", "web", "--revoke", "-y").expect(0, "revoked: .*"+serial)
}
