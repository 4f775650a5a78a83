// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"bytes"
	"crypto/x509"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
	"funlab.casa/omen/tpmsim"
)

// installOnDieChain provisions the TPM with a certificate chain like that of Intel CPUs since the
// 11th generation. The chain has seven certificates from the EK to the root. Three of the CAs are
// specific to the machine, and are stored only in the TPM's NV memory. installOnDieChain returns
// the three published CAs as PEM, root first.
func installOnDieChain(t *testing.T, tpm *tpmsim.TPM) (publishedCAs []string) {
	t.Helper()
	original, err := x509.ParseCertificate(provertest.RSA(t, tpm).EKCertificate)
	must.OK(t, err)
	authority, err := attacker.NewVendor(attacker.P384)
	must.OK(t, err)
	var onDieCAs [][]byte // machine-specific CAs, starting with the EK's issuer
	for depth := range 6 {
		if depth > 0 {
			authority, err = authority.Intermediate(attacker.P384)
			must.OK(t, err)
		}
		if depth < 3 {
			publishedCAs = append(publishedCAs, authority.PEM())
		} else {
			onDieCAs = slices.Insert(onDieCAs, 0, authority.Certificate.Raw)
		}
	}
	der, err := authority.Certify(original.PublicKey)
	must.OK(t, err)
	padding := bytes.Repeat([]byte{0xff}, 100)
	readableAttrs := tpm2.TPMANV{OwnerRead: true, AuthRead: true}
	must.OK(t, tpm.DefineNV(0x1c00002, readableAttrs, slices.Concat([]byte{0x04, 0x82, byte(len(der) >> 8), byte(len(der))}, der, padding)))
	must.OK(t, tpm.DefineNV(0x1c00100, readableAttrs, slices.Concat(append(onDieCAs, padding)...)))
	return publishedCAs
}

// testOnDieCAChain checks that a TPM with on-die CAs can log in when only the vendor's published
// CAs are configured.
func (s *baoServer) testOnDieCAChain() {
	tpm := tpmsim.Start(s.t)
	publishedCAs := installOnDieChain(s.t, tpm)
	host := openTestHost(s.t, tpm, "")
	config := map[string]any{"firmware_roots": publishedCAs[0], "ek_intermediates": strings.Join(publishedCAs[1:], ""), "audiences": testAudience}
	s.write("auth/tpm/config", config)
	s.write("auth/tpm/role/firmware", map[string]any{"way_in": "allow-list", "ek_classes": "firmware", "pcrs": "0"})
	s.write("auth/tpm/host/mini", map[string]any{"tpm_ids": string(host.identity.TPMID), "roles": "firmware"})
	for _, kind := range []attest.Kind{attest.KindActivate, attest.KindKnown} {
		if auth := s.mustLogin(host, "firmware", kind); auth.Metadata["ek_class"] != "firmware" {
			s.t.Errorf("metadata %v", auth.Metadata)
		}
	}
	request := s.challengeRequest(host, "firmware")
	if len(request.Intermediates) != 3 || !host.LeaveOutChain() {
		s.t.Fatalf("%d intermediates", len(request.Intermediates))
	}
	s.write("sys/plugins/reload/backend", map[string]any{"plugin": pluginName}) // clears the EK cache
	_, err := s.challenge(s.challengeRequest(host, "firmware"))
	wantHTTPRefusal(s.t, err, attest.RuleEKCertificate)
}
