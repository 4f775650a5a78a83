// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestNamespace: auth method, PKI and policies of a namespace are looked at as those of the
// root, and the node's health is told all the same.
func TestNamespace(t *testing.T) {
	h := serverHostOf(t, 1)
	s := openBao(t)
	s.write(t, "sys/namespaces/Überall", nil)
	audience, err := attest.Audience(s.Nodes[0].Address, "Überall", "auth/tpm")
	must.OK(t, err)
	const in = "Überall/"
	admin, err := s.Nodes[0].Admin()
	must.OK(t, err)
	root, err := admin.Logical().ReadWithContext(t.Context(), "auth/tpm/config")
	must.OK(t, err)
	s.write(t, in+"sys/auth/tpm", map[string]any{"type": "tpm", "plugin_version": pluginVersion})
	s.write(t, in+"auth/tpm/config", map[string]any{"virtual_roots": root.Data["virtual_roots"], "ek_intermediates": root.Data["ek_intermediates"], "audiences": audience})
	s.write(t, in+"auth/tpm/role/keylime", map[string]any{"pcrs": "7", "way_in": "allow-list", "ek_classes": "virtual", "token_no_default_policy": true})
	s.write(t, in+"auth/tpm/host/far", map[string]any{"tpm_ids": string(h.identity()), "roles": "keylime"})
	s.write(t, in+"sys/mounts/pki_int", map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "8760h"}})
	s.write(t, in+"pki_int/root/generate/internal", map[string]any{"common_name": "far", "key_type": "ec", "ttl": "8760h"})
	role := pkiRoles(t)["server"]
	role["allowed_domains"] = "web.keylime.test"
	s.write(t, in+"pki_int/roles/far.server", role)
	s.write(t, in+"sys/policies/acl/omen-host-far", map[string]any{"policy": "path \"pki_int/sign/far.server\" {\n capabilities = [\"update\"]\n}\n"})

	h.certs = map[string]string{}
	h.certificate("web", "profile = \"general\"\nusage = \"server\"\ncommon_name = \"web.keylime.test\"\nkey = \"file\"\n[certificate.files]\nfolder = \"/etc/omen-doctor-test/web\"")
	h.openbao["namespace"] = `"Überall"`
	for _, check := range []string{"openbao-tls", "openbao-seal", "openbao-version", "clock", "login", "pki-role", "pki-ca", "pki-crl"} {
		h.good(check)
	}
}
