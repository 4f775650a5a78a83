// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"bytes"
	"crypto/elliptic"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/vendors"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// builtinRoots returns the Roots of a mount that trusts only the built-in vendor bundle.
func builtinRoots(t testing.TB) *verify.Roots {
	t.Helper()
	bundles := bundlesByClass{}
	for _, class := range []attest.EKClass{attest.ClassHardware, attest.ClassFirmware, attest.ClassVirtual} {
		bundles[class] = vendors.Roots(class)
	}
	r, err := verify.ParseRoots(bundles, vendors.Intermediates())
	must.OK(t, err)
	return r
}

func readRealEK(t testing.TB, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", "ek", name+".pem"))
	must.OK(t, err)
	block, rest := pem.Decode(text)
	if block == nil || len(rest) != 0 {
		t.Fatalf("%s is not one PEM block", name)
	}
	return block.Bytes
}

// TestCheckEKWithRealCertificates verifies certificates from real TPMs. It uses a fixed time at
// which all of them were valid.
func TestCheckEKWithRealCertificates(t *testing.T) {
	trusted := builtinRoots(t)
	now := time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC)
	for _, tc := range []struct {
		name   string
		want   attest.Rule
		detail string // expected substring of the refusal
		class  attest.EKClass
		tpm    string
	}{
		{"nuvoton-rsa", "", "", attest.ClassHardware, "NTC NPCT75x 00070002"},
		{"google-rsa", "", "", attest.ClassVirtual, "GOOG vTPM 20160511"},
		{"google-p256", "", "", attest.ClassVirtual, "GOOG vTPM 20160511"},
		// These AK certificates have the extended key usage of an EK.
		{"google-ak-rsa", attest.RuleEKCertificate, "attestation key's certificate", "", ""},
		{"google-ak-p256", attest.RuleEKCertificate, "attestation key's certificate", "", ""},
		// Certificates of Confidential VMs do not name the TPM.
		{"google-confidential-rsa", "", "", attest.ClassVirtual, "  "},
		{"google-confidential-p256", "", "", attest.ClassVirtual, "  "},
		{"google-confidential-ak-rsa", attest.RuleEKCertificate, "attestation key's certificate", "", ""},
		{"google-confidential-ak-p256", attest.RuleEKCertificate, "attestation key's certificate", "", ""},
		// The test file "stm-rsa" includes the padding from its NV index.
		{"infineon-rsa", "", "", attest.ClassHardware, "IFX SLB 9670 TPM2.0 073f"},
		{"infineon-p256", "", "", attest.ClassHardware, "IFX SLB 9670 TPM2.0 073f"},
		{"stm-rsa", "", "", attest.ClassHardware, "STM ST33HTPHAHB4 00490004"},
		{"stm-p256", "", "", attest.ClassHardware, "STM ST33HTPHAHB4 00490004"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			der := readRealEK(t, tc.name)
			ek, err := verify.CheckEK(der, nil, trusted, now)
			wantRule(t, err, tc.want)
			if tc.want != "" {
				if !strings.Contains(err.Error(), tc.detail) {
					t.Errorf("%v, want %s", err, tc.detail)
				}
				return
			}
			if got := ek.Manufacturer + " " + ek.Model + " " + ek.Firmware; got != tc.tpm || ek.Class != tc.class {
				t.Errorf("%s %s, want %s %s", ek.Class, got, tc.class, tc.tpm)
			}
			_, err = verify.CheckEK(der, nil, trusted, now.AddDate(100, 0, 0))
			if tc.class == attest.ClassHardware { // a chip outlives its certificate
				wantRule(t, err, "")
			} else {
				wantRule(t, err, attest.RuleEKCertificate)
			}
		})
	}
}

// This test fails when a file is added to testdata/ek, as a reminder to add a test case for it.
func TestAllRealEKFilesAreTested(t *testing.T) {
	files, err := filepath.Glob("testdata/ek/*.pem")
	must.OK(t, err)
	if len(files) != 13 {
		t.Errorf("%d files", len(files))
	}
}

// TestIssuerSerialMatchesDocumentedCommand checks that the documented openssl commands
// compute EK.IssuerSerial. The cases include RSA keys and a serial number (8E:71:…) whose DER
// encoding has a leading zero.
func TestIssuerSerialMatchesDocumentedCommand(t *testing.T) {
	testenv.Require(t, testenv.Program("openssl"))
	doc, err := os.ReadFile("../../docs/plugin/ek-certificates.md")
	must.OK(t, err)
	_, script, found := strings.Cut(string(doc), "```sh\nserial=")
	script, _, closed := strings.Cut(script, "```")
	if !found || !closed {
		t.Fatal("docs/plugin/ek-certificates.md does not contain the commands")
	}
	trusted := builtinRoots(t)
	now := time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC)
	for _, name := range []string{"nuvoton-rsa", "infineon-p256", "infineon-rsa", "stm-p256", "google-rsa"} {
		der := readRealEK(t, name)
		ek, err := verify.CheckEK(der, nil, trusted, now)
		wantRule(t, err, "")
		dir := t.TempDir()
		must.OK(t, os.WriteFile(filepath.Join(dir, "ek.pem"), toPEM(mustParseCertificate(t, der)), 0o600))
		must.OK(t, os.WriteFile(filepath.Join(dir, "issuer.pem"), toPEM(issuerOf(t, mustParseCertificate(t, der))), 0o600))
		command := exec.Command("sh", "-euc", "serial="+script)
		command.Dir = dir
		out, err := command.CombinedOutput()
		must.OK(t, err)
		if got, want := strings.TrimSpace(string(out)), hex.EncodeToString(ek.IssuerSerial[:]); !strings.Contains(got, want) {
			t.Errorf("%s: openssl says %q, want %s", name, got, want)
		}
	}
}

func mustParseCertificate(t testing.TB, der []byte) *x509.Certificate {
	t.Helper()
	c, err := x509.ParseCertificate(der)
	must.OK(t, err)
	return c
}

// issuerOf returns the built-in CA certificate that signed ek.
func issuerOf(t testing.TB, ek *x509.Certificate) *x509.Certificate {
	t.Helper()
	bundle := vendors.Intermediates()
	for _, class := range []attest.EKClass{attest.ClassHardware, attest.ClassFirmware, attest.ClassVirtual} {
		bundle = append(bundle, vendors.Roots(class)...)
	}
	for block, rest := pem.Decode(bundle); block != nil; block, rest = pem.Decode(rest) {
		c := mustParseCertificate(t, block.Bytes)
		if bytes.Equal(c.RawSubject, ek.RawIssuer) && ek.CheckSignatureFrom(c) == nil {
			return c
		}
	}
	t.Fatalf("no built-in certificate for issuer %s", ek.Issuer)
	return nil
}

// A CA under a trusted root must not be able to impersonate another CA's TPMs by copying that CA's
// name and serial numbers.
func TestIssuerSerialDependsOnIssuerKey(t *testing.T) {
	f := newFixture(t)
	hardwareCA := newTestCA(t, elliptic.P256())
	virtualCA := newTestCA(t, elliptic.P256())
	r, err := verify.ParseRoots(bundlesByClass{
		attest.ClassHardware: toPEM(hardwareCA.certificate), attest.ClassVirtual: toPEM(virtualCA.certificate),
	}, nil)
	must.OK(t, err)
	impostor := virtualCA.newIntermediate(t, func(x *x509.Certificate) { x.Subject = hardwareCA.certificate.Subject })
	genuine := hardwareCA.withSerial(t, hardwareCA.issueEK(t, f.tpm.EK.Public(), nil), 1, 2)
	forged := impostor.withSerial(t, impostor.issueEK(t, f.tpm.EK.Public(), nil), 1, 2)
	genuineEK, err := verify.CheckEK(genuine, nil, r, time.Now())
	wantRule(t, err, "")
	forgedEK, err := verify.CheckEK(forged, [][]byte{impostor.certificate.Raw}, r, time.Now())
	wantRule(t, err, "")
	if !bytes.Equal(mustParseCertificate(t, genuine).RawIssuer, mustParseCertificate(t, forged).RawIssuer) {
		t.Fatal("the impostor has another name")
	}
	if genuineEK.IssuerSerial == forgedEK.IssuerSerial {
		t.Error("both certificates have the same IssuerSerial")
	}
	if len(genuineEK.Sent) != 0 || len(forgedEK.Sent) != 1 || forgedEK.Sent[0] != sha256.Sum256(impostor.certificate.Raw) {
		t.Errorf("needed: %x and %x", genuineEK.Sent, forgedEK.Sent)
	}
}

func BenchmarkCheckEK(b *testing.B) {
	der := readRealEK(b, "google-rsa")
	r := builtinRoots(b)
	now := time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := verify.CheckEK(der, nil, r, now); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkParseRoots(b *testing.B) {
	b.ReportAllocs()
	for b.Loop() {
		builtinRoots(b)
	}
}
