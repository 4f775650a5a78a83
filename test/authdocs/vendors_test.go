// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"encoding/pem"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// checkVendorCommands runs the documented commands that add a vendor's root and its intermediate
// certificates.
func checkVendorCommands(t *testing.T, s *testServer) {
	r := s.newRunner(t)
	h := s.enrolOnFreshMount()
	s.write(mountPath+"/config", map[string]any{"hardware_roots": "", "builtin_roots": true})
	h.wantRejected("web", attest.RuleEKCertificate)
	r.runSection(t, trustedTPMsDocPath, "Add or remove a vendor's root")
	h.login("web")

	// The second certificate must be added to the first, and must not replace it.
	var added []string
	for range 2 {
		block, _ := pem.Decode([]byte(must.Get(attacker.NewVendor(attacker.P256))(t).PEM()))
		r.shell.write(t, "issuer.crt", string(block.Bytes))
		added = append(added, strings.TrimSpace(string(pem.EncodeToMemory(block))))
		r.runMatching(t, trustedTPMsDocPath, func(b mdtest.Block) bool { return strings.Contains(b.Text, "ek_intermediates=@") })
	}
	configured, _ := s.read(mountPath + "/config")["ek_intermediates"].(string)
	for _, certificate := range added {
		if !strings.Contains(configured, certificate) {
			t.Errorf("ek_intermediates is %q, want it to contain %q", configured, certificate)
		}
	}
}
