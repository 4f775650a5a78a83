// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// The checks must find the auth method, PKI mounts and policies inside a namespace, and must still
// report the node's health.
func TestChecksPassInOpenBaoNamespace(t *testing.T) {
	h := newUnenrolledHostWithTPM(t, 1)
	s := sharedOpenBao(t)
	s.write(t, "sys/namespaces/Überall", nil)
	audience, err := attest.Audience(s.Nodes[0].Address, "Überall", "auth/tpm")
	must.OK(t, err)
	const nsPrefix = "Überall/"
	admin, err := s.Nodes[0].AdminClient()
	must.OK(t, err)
	rootConfig, err := admin.Logical().ReadWithContext(t.Context(), "auth/tpm/config")
	must.OK(t, err)
	s.write(t, nsPrefix+"sys/auth/tpm", map[string]any{"type": "tpm", "plugin_version": pluginVersion})
	s.write(t, nsPrefix+"auth/tpm/config", map[string]any{"virtual_roots": rootConfig.Data["virtual_roots"], "ek_intermediates": rootConfig.Data["ek_intermediates"], "audiences": audience})
	s.write(t, nsPrefix+"auth/tpm/role/keylime", map[string]any{"pcrs": "7", "way_in": "allow-list", "ek_classes": "virtual", "token_no_default_policy": true})
	s.write(t, nsPrefix+"auth/tpm/host/far", map[string]any{"tpm_ids": string(h.tpmID()), "roles": "keylime"})
	s.write(t, nsPrefix+"sys/mounts/pki_int", map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "8760h"}})
	s.write(t, nsPrefix+"pki_int/root/generate/internal", map[string]any{"common_name": "far", "key_type": "ec", "ttl": "8760h"})
	role := documentedPKIRoles(t)["server"]
	role["allowed_domains"] = "web.keylime.test"
	s.write(t, nsPrefix+"pki_int/roles/far.server", role)
	s.write(t, nsPrefix+"sys/policies/acl/omen-host-far", map[string]any{"policy": "path \"pki_int/sign/far.server\" {\n capabilities = [\"update\"]\n}\n"})

	h.certs = map[string]string{}
	h.setCertificate("web", "profile = \"general\"\nusage = \"server\"\ncommon_name = \"web.keylime.test\"\nkey = \"file\"\n[certificate.files]\nfolder = \"/etc/omen-doctor-test/web\"")
	h.openbao["namespace"] = `"Überall"`
	for _, check := range []string{"openbao-tls", "openbao-seal", "openbao-version", "clock", "login", "pki-role", "pki-ca", "pki-crl"} {
		h.wantOK(check)
	}
}
