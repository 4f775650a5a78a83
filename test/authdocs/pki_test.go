// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

const stolenTokenSection = "Find certificates that were issued to a stolen token"

// checkPKIDoc runs the reference of PKI mounts, roles and policies. It then checks two claims of
// that page:
//
//   - A serial number is enough to revoke a certificate.
//   - The documented script finds a certificate for a key that the login did not attest, even if
//     the login attested no key at all.
func checkPKIDoc(t *testing.T, s *testServer) {
	r := s.newRunner(t)
	s.write("sys/mounts/pki_int", map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "43800h"}})
	s.write("pki_int/root/generate/internal", map[string]any{"common_name": "A CA", "key_type": "ec", "ttl": "43800h"})
	must.OK(t, os.Symlink(s.node.AuditFile(), r.shell.dir+"/audit.log"))
	r.runDoc(t, pkiDocPath)
	wantReported := func(want int) {
		t.Helper()
		r.runSection(t, pkiDocPath, stolenTokenSection)
		if strings.Count(r.lastOutput, "\n") != want || strings.Count(r.lastOutput, "pki_int/sign/web3.nginx: the TPM did not attest the key ") != want {
			t.Errorf("the audit script printed %q, want %d certificates", r.lastOutput, want)
		}
	}

	hostKey := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	otherKey := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	h := s.enrolOnFreshMount()
	token := h.loginWithKeys(must.Get(x509.MarshalPKIXPublicKey(hostKey.Public()))(t))
	serial := s.signKey(token, hostKey)
	wantReported(0)
	s.signKey(token, otherKey)
	wantReported(1)
	s.signKey(h.loginWithKeys(), otherKey)
	wantReported(2)

	s.write("pki_int/revoke", map[string]any{"serial_number": serial})
	if tidy := s.read("pki_int/config/auto-tidy"); tidy["enabled"] != true || tidy["tidy_cert_store"] != true {
		t.Errorf("tidy: %v", tidy)
	}
}

// enrolOnFreshMount replaces the mount, and enrols a new host as web3 with the role "web".
func (s *testServer) enrolOnFreshMount() *fakeHost {
	s.t.Helper()
	h := s.newHost(shimPath)
	s.delete("sys/" + mountPath)
	s.write("sys/"+mountPath, map[string]any{"type": "tpm"})
	s.write(mountPath+"/config", map[string]any{"hardware_roots": s.vendor.PEM(), "audiences": s.audience()})
	s.write(mountPath+"/role/web", map[string]any{"way_in": "allow-list", "pcrs": pcrSelection.PCRs, "token_no_default_policy": true})
	s.write(mountPath+"/host/web3", map[string]any{"tpm_ids": h.id, "roles": "web"})
	return h
}

// loginWithKeys logs in with the given DER public keys as attested keys, and returns the token.
func (h *fakeHost) loginWithKeys(keys ...[]byte) string {
	s := h.server
	s.t.Helper()
	c, err := h.Challenge(s.t.Context(), s.mount, "web")
	must.OK(s.t, err)
	request, err := h.Answer(c, attacker.Login{Role: "web", Audience: s.audience(), Keys: keys})
	must.OK(s.t, err)
	body, err := json.Marshal(request)
	must.OK(s.t, err)
	response, err := s.mount.Login(s.t.Context(), body)
	must.OK(s.t, err)
	var auth struct {
		Token string `json:"client_token"`
	}
	must.OK(s.t, json.Unmarshal(response.Auth, &auth))
	return auth.Token
}

// signKey requests a certificate for key and returns its serial number.
func (s *testServer) signKey(token string, key *ecdsa.PrivateKey) string {
	s.t.Helper()
	const name = "web3.example.test" // allowed by the documented role
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}}, key)
	must.OK(s.t, err)
	client, err := s.node.Client()
	must.OK(s.t, err)
	client.SetToken(token)
	csr := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der})
	secret, err := client.Logical().WriteWithContext(s.t.Context(), "pki_int/sign/web3.nginx", map[string]any{"csr": string(csr)})
	must.OK(s.t, err)
	return secret.Data["serial_number"].(string)
}
