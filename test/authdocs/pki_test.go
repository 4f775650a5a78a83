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

	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
)

// checkPKIClaims checks two claims that docs/auth-method.md makes about the CA:
//
//   - A serial number is enough to revoke a certificate.
//   - If a certificate is issued for a key that no TPM attested, the audit log reveals who
//     requested it.
//
// It uses the mounts, roles and policies that checkAuthMethodDoc has created.
func checkPKIClaims(t *testing.T, s *testServer) {
	r := s.newRunner(t)
	text, err := os.ReadFile(authMethodDocPath)
	must.OK(t, err)
	var script string
	for _, b := range mdtest.ParseBlocks(string(text)) {
		if b.Lang == "sh" && b.Section == "Who had what signed" {
			script = b.Text
		}
	}
	must.OK(t, os.Symlink(s.node.AuditFile(), r.shell.dir+"/audit.log"))
	runAuditScript := func() string {
		t.Helper()
		out, err := r.shell.run(t, script)
		must.OK(t, err)
		return out
	}

	hostKey, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	attackerKey, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	token := s.loginWithKey(hostKey)
	serial := s.signKey(token, hostKey)
	if output := runAuditScript(); output != "" {
		t.Errorf("the audit script reports an attested key: %s", output)
	}
	s.signKey(token, attackerKey)
	if output := runAuditScript(); strings.Count(output, "\n") != 1 || !strings.Contains(output, "pki_int/sign/spire.server: nobody vouched for key ") {
		t.Errorf("the audit script does not report the key of a stolen token: %q", output)
	}
	s.write("pki_int/revoke", map[string]any{"serial_number": serial})
	if tidy := s.read("pki_int/config/auto-tidy"); tidy["enabled"] != true || tidy["tidy_cert_store"] != true {
		t.Errorf("tidy: %v", tidy)
	}
}

// loginWithKey enrols a new host, logs it in with key as an attested key, and returns the token.
func (s *testServer) loginWithKey(key *ecdsa.PrivateKey) string {
	s.t.Helper()
	h := s.newHost(shimPath)
	s.delete("sys/" + mountPath)
	s.write("sys/"+mountPath, map[string]any{"type": "tpm"})
	s.write(mountPath+"/config", map[string]any{"hardware_roots": s.vendor.PEM(), "audiences": s.audience()})
	s.write(mountPath+"/role/pki", map[string]any{"way_in": "allow-list", "pcrs": pcrSelection.PCRs, "token_no_default_policy": true})
	s.write(mountPath+"/host/spire", map[string]any{"tpm_ids": h.id, "roles": "pki"})
	c, err := h.Challenge(s.t.Context(), s.mount, "pki")
	must.OK(s.t, err)
	spki, err := x509.MarshalPKIXPublicKey(key.Public())
	must.OK(s.t, err)
	request, err := h.Answer(c, attacker.Login{Role: "pki", Audience: s.audience(), Keys: [][]byte{spki}})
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
	const name = "verifier.keylime.funlab.casa" // allowed by the documented role
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}}, key)
	must.OK(s.t, err)
	client, err := s.node.Client()
	must.OK(s.t, err)
	client.SetToken(token)
	csr := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der})
	secret, err := client.Logical().WriteWithContext(s.t.Context(), "pki_int/sign/spire.server", map[string]any{"csr": string(csr)})
	must.OK(s.t, err)
	return secret.Data["serial_number"].(string)
}
