// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"bytes"
	"encoding/pem"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/issuer"
)

// testCrossSignedRoot rotates the root CA as OpenBao's documentation describes. The old root
// cross-signs the new root, and the cross-signed certificate is included in issued chains. Hosts
// that pin the old root must keep working, and the new root must not appear in their files.
func (s *serverFixture) testCrossSignedRoot(t *testing.T) {
	server := s.server
	oldIssuer := server.read(t, "pki_root/config/issuers")["default"].(string)
	nextRoot := server.write(t, "pki_root/root/rotate/internal", map[string]any{"common_name": "Next Root", "issuer_name": "next", "key_type": "ec", "ttl": "87600h"})
	csr := server.write(t, "pki_root/intermediate/cross-sign", map[string]any{"common_name": "Next Root", "key_ref": nextRoot["key_id"]})
	crossSigned := server.write(t, "pki_root/issuer/"+oldIssuer+"/sign-intermediate", map[string]any{"csr": csr["csr"], "common_name": "Next Root", "ttl": "43800h"})
	server.write(t, "pki_root/intermediate/set-signed", map[string]any{"certificate": crossSigned["certificate"]})

	intermediate := server.write(t, "pki_int/intermediate/generate/internal", map[string]any{"common_name": "Next Intermediate", "key_type": "ec"})
	signed := server.write(t, "pki_root/issuer/next/sign-intermediate", map[string]any{"csr": intermediate["csr"], "common_name": "Next Intermediate", "ttl": "40000h"})
	bundle := strings.Join([]string{signed["certificate"].(string), nextRoot["certificate"].(string), crossSigned["certificate"].(string)}, "\n")
	imported := server.write(t, "pki_int/intermediate/set-signed", map[string]any{"certificate": bundle})
	previousDefault := server.read(t, "pki_int/config/issuers")["default"]
	server.write(t, "pki_int/config/issuers", map[string]any{"default": issuerWithKey(t, imported, intermediate["key_id"])})
	defer server.write(t, "pki_int/config/issuers", map[string]any{"default": previousDefault})

	request := issuer.Request{Name: "test", CommonName: "web.example", Usage: issuer.ServerAuth, TTL: time.Hour}
	issued, err := s.issue(t, "web", request)
	if err != nil {
		t.Fatal(err)
	}
	opensslVerify(t, issued)
	root, _ := pem.Decode([]byte(nextRoot["certificate"].(string)))
	for _, file := range [][]byte{issued.ChainPEM, issued.CAPEM} {
		for block, rest := pem.Decode(file); block != nil; block, rest = pem.Decode(rest) {
			if bytes.Equal(block.Bytes, root.Bytes) {
				t.Error("the new root was installed although it is not pinned")
			}
		}
	}
}

// issuerWithKey returns the ID of the imported issuer that uses key.
func issuerWithKey(t *testing.T, imported map[string]any, key any) string {
	t.Helper()
	for id, keyID := range imported["mapping"].(map[string]any) {
		if keyID == key {
			return id
		}
	}
	t.Fatalf("no issuer of key %v in %v", key, imported)
	return ""
}

// testCRL checks that the client reads the expiry of the CRL and the CA chain. By default, OpenBao
// does not rebuild an expiring CRL.
func (s *serverFixture) testCRL(t *testing.T) {
	if nextUpdate, err := s.client.CRLNextUpdate(t.Context(), "pki_int"); err != nil || time.Until(nextUpdate) < 71*time.Hour {
		t.Errorf("fresh: until %s, %v", nextUpdate, err)
	}
	s.server.write(t, "pki_int/config/crl", map[string]any{"expiry": "1s"})
	s.server.read(t, "pki_int/crl/rotate")
	if nextUpdate, err := s.client.CRLNextUpdate(t.Context(), "pki_int"); err != nil || time.Until(nextUpdate) > time.Second {
		t.Errorf("a second: until %s, %v", nextUpdate, err)
	}
	if _, err := s.client.CRLNextUpdate(t.Context(), "sys"); err == nil {
		t.Error("sys has a revocation list")
	}
	if chain, err := s.client.CAChain(t.Context(), "pki_int"); err != nil || len(chain) != 2 || chain[1].Subject.CommonName != "Test Root" {
		t.Errorf("chain %v, %v", chain, err)
	}
}

// testCAExpiresBeforeCertificate uses a CA that expires before the requested certificate would. OpenBao rejects
// the request, unless it is configured to truncate the lifetime.
func (s *serverFixture) testCAExpiresBeforeCertificate(t *testing.T) {
	server := s.server
	previousDefault := server.read(t, "pki_int/config/issuers")["default"]
	csr := server.write(t, "pki_int/intermediate/generate/internal", map[string]any{"common_name": "Short CA", "key_type": "ec"})
	signed := server.write(t, "pki_root/root/sign-intermediate", map[string]any{"csr": csr["csr"], "common_name": "Short CA", "ttl": "2h"})
	imported := server.write(t, "pki_int/intermediate/set-signed", map[string]any{"certificate": signed["certificate"]})
	shortLivedCA := issuerWithKey(t, imported, csr["key_id"])
	server.write(t, "pki_int/config/issuers", map[string]any{"default": shortLivedCA})
	defer server.write(t, "pki_int/config/issuers", map[string]any{"default": previousDefault})

	request := issuer.Request{Name: "test", CommonName: "web.example", Usage: issuer.ServerAuth, TTL: 12 * time.Hour}
	_, err := s.issue(t, "web", request)
	if e := asError(t, err); e.Kind != KindRejected || !strings.Contains(e.Hint(), "the CA expires before") || strings.Contains(e.Hint(), "PKI role") {
		t.Errorf("%v\nhint: %s", err, e.Hint())
	}
	if _, err := server.admin.Logical().JSONMergePatch(t.Context(), "pki_int/issuer/default", map[string]any{"leaf_not_after_behavior": "truncate"}); err != nil {
		t.Fatal(err)
	}
	issued, err := s.issue(t, "web", request)
	if err != nil || time.Until(issued.NotAfter) > 2*time.Hour {
		t.Errorf("truncated: %+v, %v", issued, err)
	}
}
