// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// storeChain writes CA certificates to the TPM's NV indices for the EK certificate chain.
func storeChain(t *testing.T, sim *tpmsim.TPM, certificates ...[]byte) {
	t.Helper()
	for i, der := range certificates {
		if err := sim.DefineNV(tpm2.TPMHandle(0x1c00100+i), tpm2.TPMANV{AuthRead: true}, der); err != nil {
			t.Fatal(err)
		}
	}
}

// unrelatedCertificate returns a certificate that the test vendor signed, but that is not part of
// the EK's chain.
func unrelatedCertificate(t *testing.T, name string) []byte {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	key := deriveEK(t, tpmsim.Device(t, 0), tpm2.ECCEKTemplate)
	der, err := tpmsim.TestCA(t).Issue(&x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour),
	}, key)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

// TestRequestIncludesChainFromNV checks that a request includes the EK certificate's issuers from
// NV memory, but no other certificates that are stored there.
func TestRequestIncludesChainFromNV(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	ca := tpmsim.TestCA(t)
	issuer := ca.Issuer().Raw
	root := ca.Root().Raw
	unrelated := unrelatedCertificate(t, "another TPM's")
	for name, tc := range map[string]struct{ stored, configured, want [][]byte }{
		"none":              {nil, nil, nil},
		"issuer":            {[][]byte{issuer}, nil, [][]byte{issuer}},
		"and more":          {[][]byte{unrelated, root, issuer}, nil, [][]byte{issuer}},
		"of others":         {[][]byte{unrelated}, nil, nil},
		"configured too":    {[][]byte{issuer}, [][]byte{issuer}, [][]byte{issuer}},
		"beside configured": {[][]byte{issuer}, [][]byte{unrelated}, [][]byte{unrelated, issuer}},
		"no room":           {[][]byte{issuer}, slices.Repeat([][]byte{unrelated}, attest.MaxIntermediates), slices.Repeat([][]byte{unrelated}, attest.MaxIntermediates)},
	} {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			if tc.stored != nil {
				storeChain(t, sim, tc.stored...)
			}
			h := newTestHost(t, sim)
			h.config.EKIntermediates = tc.configured
			for range 2 { // the first pass reads the TPM, the second the TPM record
				request, err := h.challengeRequest(t)
				if err != nil || !slices.EqualFunc(request.Intermediates, tc.want, bytes.Equal) {
					t.Fatalf("%d intermediates, %v", len(request.Intermediates), err)
				}
			}
			if h.commands.Total() != 0 {
				t.Errorf("with a record, a request costs %v", h.commands.Counts())
			}
		})
	}
}

// TPM records from older versions contain no certificate chain. When the server rejects a request
// without the chain, omen-agent discards the cached keys and reads the chain from the TPM.
func TestLegacyRecordWithoutChain(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	issuer := tpmsim.TestCA(t).Issuer().Raw
	h := newTestHost(t, sim)
	if _, err := h.challengeRequest(t); err != nil {
		t.Fatal(err)
	}
	storeChain(t, sim, issuer)
	h.withProver(t, func(prover *host.Prover) {
		for _, want := range []int{0, 1} {
			request, err := prover.Request(t.Context(), "keylime")
			if err != nil || len(request.Intermediates) != want {
				t.Fatalf("%d intermediates, want %d, %v", len(request.Intermediates), want, err)
			}
			if got := prover.DiscardCachedKeys(); got != (want == 0) {
				t.Fatalf("DiscardCachedKeys() = %v", got)
			}
		}
		if !prover.LeaveOutChain() || prover.LeaveOutChain() {
			t.Error("the chain can be left out, once")
		}
		request, err := prover.Request(t.Context(), "keylime")
		if err != nil || request.Intermediates != nil {
			t.Errorf("%d intermediates, %v", len(request.Intermediates), err)
		}
	})
}

// TestRecordWithInvalidChainIsIgnored checks that an empty or oversized certificate in the chain
// invalidates the TPM record.
func TestRecordWithInvalidChainIsIgnored(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	storeChain(t, sim, tpmsim.TestCA(t).Issuer().Raw)
	h := newTestHost(t, sim)
	h.renew(t, attest.KindKnown)
	path := filepath.Join(h.config.StateDir, host.RecordName)
	validRecord, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, invalidCert := range [][]byte{{}, make([]byte, attest.MaxCertificate+1)} {
		var fields map[string]any
		if err := json.Unmarshal(validRecord, &fields); err != nil {
			t.Fatal(err)
		}
		fields["ek_chain"] = [][]byte{invalidCert}
		data, err := json.Marshal(fields)
		if err != nil {
			t.Fatal(err)
		}
		checkRecordIsRebuilt(t, h, path, data, validRecord)
	}
}
