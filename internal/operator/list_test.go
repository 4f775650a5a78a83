// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// A list must be read completely even if a policy limits the page size or filters the keys.
func TestListKeysWithPaginationLimit(t *testing.T) {
	f := testServer.NewFleet(t)
	for name := range strings.FieldsSeq("a b c d e") {
		f.WritePKIRole(fleettest.PKIPath, name, []string{name + ".test"}, nil)
	}
	for want, more := range map[string]string{"a b c d e": "", "a c d e": `list_scan_response_keys_filter_path = "{{ .path }}{{ .key }}"`} {
		f.Write("sys/policies/acl/limited", map[string]any{"policy": `path "pki_int/roles/" { capabilities = ["list"] pagination_limit = 2 ` + more + ` }
			path "pki_int/roles/+" { capabilities = ["read"] } path "pki_int/roles/b" { capabilities = ["deny"] }`})
		t.Setenv("BAO_TOKEN", f.CreateToken("limited"))
		bao := openbao.Connect(t.Context())
		if got := strings.Join(bao.ListKeys("pki_int/roles"), " "); got != want || bao.Err() != nil {
			t.Errorf("%q, want %q: %v", got, want, bao.Err())
		}
	}
}
