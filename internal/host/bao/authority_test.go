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

// A root is replaced as OpenBao's documentation has it: the new one is signed by the old
// one as well, and comes along with what it issues. Hosts that pin the old one go on, and
// the new one is in none of their files.
func (s *signing) testCrossSigned(t *testing.T) {
	o := s.server
	old := o.read(t, "pki_root/config/issuers")["default"].(string)
	next := o.write(t, "pki_root/root/rotate/internal", map[string]any{"common_name": "Next Root", "issuer_name": "next", "key_type": "ec", "ttl": "87600h"})
	csr := o.write(t, "pki_root/intermediate/cross-sign", map[string]any{"common_name": "Next Root", "key_ref": next["key_id"]})
	crossed := o.write(t, "pki_root/issuer/"+old+"/sign-intermediate", map[string]any{"csr": csr["csr"], "common_name": "Next Root", "ttl": "43800h"})
	o.write(t, "pki_root/intermediate/set-signed", map[string]any{"certificate": crossed["certificate"]})

	inner := o.write(t, "pki_int/intermediate/generate/internal", map[string]any{"common_name": "Next Intermediate", "key_type": "ec"})
	signed := o.write(t, "pki_root/issuer/next/sign-intermediate", map[string]any{"csr": inner["csr"], "common_name": "Next Intermediate", "ttl": "40000h"})
	bundle := strings.Join([]string{signed["certificate"].(string), next["certificate"].(string), crossed["certificate"].(string)}, "\n")
	imported := o.write(t, "pki_int/intermediate/set-signed", map[string]any{"certificate": bundle})
	before := o.read(t, "pki_int/config/issuers")["default"]
	o.write(t, "pki_int/config/issuers", map[string]any{"default": issuerOf(t, imported, inner["key_id"])})
	defer o.write(t, "pki_int/config/issuers", map[string]any{"default": before})

	request := issuer.Request{Name: "test", CommonName: "web.example", Usage: issuer.ServerAuth, TTL: time.Hour}
	issued, err := s.issue(t, "web", request)
	if err != nil {
		t.Fatal(err)
	}
	opensslVerify(t, issued)
	root, _ := pem.Decode([]byte(next["certificate"].(string)))
	for _, file := range [][]byte{issued.ChainPEM, issued.CAPEM} {
		for block, rest := pem.Decode(file); block != nil; block, rest = pem.Decode(rest) {
			if bytes.Equal(block.Bytes, root.Bytes) {
				t.Error("the new root is in a file, and nobody pinned it")
			}
		}
	}
}

// issuerOf is the imported issuer that has a key.
func issuerOf(t *testing.T, imported map[string]any, key any) string {
	t.Helper()
	for id, of := range imported["mapping"].(map[string]any) {
		if of == key {
			return id
		}
	}
	t.Fatalf("no issuer of key %v in %v", key, imported)
	return ""
}

// testCRL has a revocation list that nobody makes anew, which is OpenBao's default.
func (s *signing) testCRL(t *testing.T) {
	if end, err := s.client.CRLEnds(t.Context(), "pki_int"); err != nil || time.Until(end) < 71*time.Hour {
		t.Errorf("fresh: until %s, %v", end, err)
	}
	s.server.write(t, "pki_int/config/crl", map[string]any{"expiry": "1s"})
	s.server.read(t, "pki_int/crl/rotate")
	if end, err := s.client.CRLEnds(t.Context(), "pki_int"); err != nil || time.Until(end) > time.Second {
		t.Errorf("a second: until %s, %v", end, err)
	}
	if _, err := s.client.CRLEnds(t.Context(), "sys"); err == nil {
		t.Error("sys has a revocation list")
	}
	if chain, err := s.client.CAChain(t.Context(), "pki_int"); err != nil || len(chain) != 2 || chain[1].Subject.CommonName != "Test Root" {
		t.Errorf("chain %v, %v", chain, err)
	}
}

// testCAEnds has a CA that ends before what is asked for would: OpenBao refuses, or
// shortens what it issues where it was told to.
func (s *signing) testCAEnds(t *testing.T) {
	o := s.server
	before := o.read(t, "pki_int/config/issuers")["default"]
	csr := o.write(t, "pki_int/intermediate/generate/internal", map[string]any{"common_name": "Short CA", "key_type": "ec"})
	signed := o.write(t, "pki_root/root/sign-intermediate", map[string]any{"csr": csr["csr"], "common_name": "Short CA", "ttl": "2h"})
	imported := o.write(t, "pki_int/intermediate/set-signed", map[string]any{"certificate": signed["certificate"]})
	short := issuerOf(t, imported, csr["key_id"])
	o.write(t, "pki_int/config/issuers", map[string]any{"default": short})
	defer o.write(t, "pki_int/config/issuers", map[string]any{"default": before})

	request := issuer.Request{Name: "test", CommonName: "web.example", Usage: issuer.ServerAuth, TTL: 12 * time.Hour}
	_, err := s.issue(t, "web", request)
	if e := asError(t, err); e.Kind != KindRejected || !strings.Contains(e.Hint(), "leaf_not_after_behavior=truncate") || strings.Contains(e.Hint(), "PKI role") {
		t.Errorf("%v\nhint: %s", err, e.Hint())
	}
	if _, err := o.admin.Logical().JSONMergePatch(t.Context(), "pki_int/issuer/default", map[string]any{"leaf_not_after_behavior": "truncate"}); err != nil {
		t.Fatal(err)
	}
	issued, err := s.issue(t, "web", request)
	if err != nil || time.Until(issued.NotAfter) > 2*time.Hour {
		t.Errorf("truncated: %+v, %v", issued, err)
	}
}
