// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"bytes"
	"crypto/x509"
	"log/slog"
	"math/big"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/tpmsim"
)

// installPaddedSerialCertificate stores an RSA EK certificate whose serial number has an extra
// leading zero, as some Nuvoton chips do.
func installPaddedSerialCertificate(t *testing.T, sim *tpmsim.TPM) {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	der, err := tpmsim.TestCA(t).Issue(&x509.Certificate{SerialNumber: big.NewInt(0x100)}, deriveEK(t, sim, tpm2.RSAEKTemplate))
	if err != nil {
		t.Fatal(err)
	}
	minimalSerial := []byte{0xa0, 3, 2, 1, 2, 2, 2, 1, 0}
	paddedSerial := []byte{0xa0, 3, 2, 1, 2, 2, 2, 0, 7}
	der = bytes.Replace(der, minimalSerial, paddedSerial, 1)
	if !bytes.Contains(der, paddedSerial) {
		t.Fatal("no serial number to pad")
	}
	if err := sim.DefineNV(0x1c00002, tpm2.TPMANV{OwnerRead: true, AuthRead: true}, der); err != nil {
		t.Fatal(err)
	}
}

// TestAutoEKSkipsUnreadableCertificate checks that the host uses the next EK type if the first
// certificate is unreadable, and keeps using that type.
func TestAutoEKSkipsUnreadableCertificate(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	installPaddedSerialCertificate(t, h.sim)
	installP256Certificate(t, h.sim)
	var logBuf bytes.Buffer
	h.config.Log = slog.New(slog.NewTextHandler(&logBuf, nil))
	for range 2 {
		if _, err := h.challengeRequest(t); err != nil {
			t.Fatal(err)
		}
	}
	h.renew(t, attest.KindActivate)
	if output := logBuf.String(); strings.Count(output, "\n") != 1 || !strings.Contains(output, "ek=p256") || !strings.Contains(output, "read rsa2048 EK certificate") {
		t.Errorf("the log says %q", output)
	}
}

// If the configured EK's certificate is unreadable, the hint must tell the operator what to
// configure instead.
func TestUnreadableEKHintSuggestsAlternative(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.config.EK = "rsa2048"
	installPaddedSerialCertificate(t, h.sim)
	if err := h.sim.UndefineNV(0x1c00016); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`set ek_certificate = "none"`, `set ek = "p256"`} {
		_, err := h.challengeRequest(t)
		if err == nil || !strings.Contains(err.Error(), "minimally-encoded") || !strings.HasPrefix(errhint.Of(err), want) {
			t.Errorf("%v, hint %q, want %q", err, errhint.Of(err), want)
		}
		installP256Certificate(t, h.sim)
	}
}

func TestTPMThatRefusesCommandsGetsNoAdviceAboutItsEK(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	const badOrdinalOfTPM12 = 0xa
	for _, code := range []tpm2.TPMRC{tpm2.TPMRCInitialize, tpm2.TPMRCFailure, badOrdinalOfTPM12} {
		h := newTestHost(t, tpmsim.Start(t))
		h.config.Device = h.sim.Interpose(t, func([]byte) []byte { return tpmsim.Refusal(uint32(code)) })
		if _, err := h.challengeRequest(t); err == nil || errhint.Of(err) != "" {
			t.Errorf("%#x: got %v, with the hint %q", uint32(code), err, errhint.Of(err))
		}
	}
}
