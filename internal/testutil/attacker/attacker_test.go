// SPDX-License-Identifier: Apache-2.0

package attacker_test

import (
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"sync"
	"testing"
	"time"

	goattest "github.com/google/go-attestation/attest"
	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

var keyKinds = []attacker.KeyKind{attacker.RSA2048, attacker.P256, attacker.P384}

func hashForBank(b []byte) []byte {
	h := sha256.Sum256(b)
	return h[:]
}

func newVendor(t testing.TB) *attacker.Vendor {
	t.Helper()
	v, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	return v
}

func newTestTPM(t testing.TB, v *attacker.Vendor, kind attacker.KeyKind) *attacker.TPM {
	t.Helper()
	tpm, err := attacker.NewTPM(v, kind)
	must.OK(t, err)
	return tpm
}

// newTestSetting returns a Setting with a new fakeServer and a vendor that the server trusts.
func newTestSetting(t testing.TB, role string, kind attacker.KeyKind, pinned bool) attacker.Setting {
	t.Helper()
	vendor := newVendor(t)
	server := newFakeServer(t, vendor)
	return attacker.Setting{
		Server: attacker.Handler(server.serve), Role: role, OtherRole: "foreign", Audience: audience,
		Vendor: vendor, EK: kind, Enrol: server.enrol, Pinned: pinned, ReadsLog: testRoles[role].readsLog,
	}
}

// TestHonestTPMLogsIn checks that an honest TPM can log in. It covers every EK type, both challenge
// kinds, logins with and without an event log, and both software and TPM-resident keys. It repeats
// the login after each state change that an honest machine can undergo.
func TestHonestTPMLogsIn(t *testing.T) {
	for _, kind := range keyKinds {
		for role := range testRoles {
			if role == "foreign" {
				continue
			}
			t.Run(string(kind)+" "+role, func(t *testing.T) {
				s, err := newTestSetting(t, role, kind, false).Open(t.Context())
				must.OK(t, err)
				must.OK(t, s.LoginHonestly(t.Context(), s.Host))
				firstKey, err := attacker.NewKey(nil)
				must.OK(t, err)
				secondKey, err := attacker.NewKey(nil)
				must.OK(t, err)
				for name, change := range map[string]func(){
					"nothing": func() {},
					"reset":   s.Host.Reset,
					"restart": s.Host.Restart,
					"cold": func() {
						s.Host.Restart()
						s.Host.Reset()
					},
					"measured": func() { must.OK(t, s.Host.Measure(attacker.PlainBoot()...)) },
					"extended": func() { s.Host.SetPCR(tpm2.TPMAlgSHA256, 9, hashForBank(nil)) },
				} {
					change()
					resp, err := s.Host.Attest(t.Context(), s.Server, attacker.Login{
						Role: role, Audience: audience, Keys: [][]byte{{0xff}, {1}}, Resident: []*attacker.Key{firstKey, secondKey},
					})
					must.OK(t, err)
					if !resp.HasToken() {
						t.Errorf("after %s: %q", name, resp.Errors)
					}
				}
			})
		}
	}
}

// TestAttacksAreRejected checks that every attack is rejected with its expected rule, and that the
// legitimate host can still log in afterward.
func TestAttacksAreRejected(t *testing.T) {
	testenv.Slow(t)
	names := map[string]bool{}
	for _, a := range attacker.Attacks() {
		if names[a.Name] || a.Threat == "" || !a.Rule.Known() {
			t.Errorf("%s: name is not unique, or threat or rule is missing", a.Name)
		}
		names[a.Name] = true
	}
	for name, s := range map[string]attacker.Setting{
		"activate": newTestSetting(t, "plain", attacker.P256, false),
		"known":    newTestSetting(t, "plain", attacker.P256, true),
		"log":      newTestSetting(t, "logged", attacker.P256, true),
	} {
		t.Run(name, func(t *testing.T) {
			for _, a := range attacker.Attacks() {
				if !a.Applies(s) {
					continue
				}
				t.Run(a.Name, func(t *testing.T) {
					scenario, err := s.Open(t.Context())
					must.OK(t, err)
					must.OK(t, a.Run(t.Context(), scenario))
				})
			}
		})
	}
}

// TestAttacksDetectUnexpectedResponses checks that no attack passes vacuously. Every attack must
// report a failure if the server accepts the request or rejects it in the wrong way.
func TestAttacksDetectUnexpectedResponses(t *testing.T) {
	s := newTestSetting(t, "plain", attacker.P256, false)
	scenario, err := s.Open(t.Context())
	must.OK(t, err)
	for _, resp := range []*attacker.Response{
		{Status: 200, Auth: []byte(`{"client_token":"x"}`)},
		{Status: 200, Data: []byte(`{"challenge":"AA=="}`)},
		{Status: 403, Errors: []string{"permission denied"}},
		{Status: 403, Errors: []string{attest.RefusalPrefix + "state"}, Auth: []byte(`{}`)},
		{Status: 403, Errors: []string{attest.RefusalPrefix + "no-rule"}},
		{Status: 418, Errors: []string{attest.RefusalPrefix + "boot-policy"}},
		{Status: 403, Errors: []string{attest.RefusalPrefix + "name-taken"}},
		{Status: 500},
	} {
		for _, a := range attacker.Attacks() {
			if a.CheckResponse(resp, scenario.Pinned) == nil {
				t.Errorf("%s passes with %+v", a.Name, resp)
			}
		}
	}
}

// TestActivateRequiresMatchingEKAndAK checks, for every EK type, that a credential from package
// verify can be activated only by the intended TPM, and only with the intended AK.
func TestActivateRequiresMatchingEKAndAK(t *testing.T) {
	vendor := newVendor(t)
	roots, err := verify.ParseRoots(map[attest.EKClass][]byte{attest.ClassVirtual: []byte(vendor.PEM())}, nil)
	must.OK(t, err)
	for _, kind := range keyKinds {
		t.Run(string(kind), func(t *testing.T) {
			tpm := newTestTPM(t, vendor, kind)
			otherTPM := newTestTPM(t, vendor, kind)
			ek, err := verify.CheckEK(tpm.EKCertificate, nil, roots, time.Now())
			must.OK(t, err)
			if id, err := tpm.ID(); err != nil || id != ek.TPMID {
				t.Errorf("TPM ID %s, want %s (%v)", id, ek.TPMID, err)
			}
			ak, err := attest.ParseAK(tpm.AK.Public)
			must.OK(t, err)
			for _, size := range []int{0, 1, 15, 16, 17, 32} {
				secret := make([]byte, size)
				_, _ = rand.Read(secret)
				c, err := verify.Credential(rand.Reader, ek, ak, secret)
				must.OK(t, err)
				got, err := tpm.Activate(c)
				must.OK(t, err)
				if string(got) != string(secret) {
					t.Errorf("unwrapped %x, want %x", got, secret)
				}
				if _, err := otherTPM.Activate(c); err == nil {
					t.Error("another TPM unwraps it")
				}
				rekeyed := tpm.Clone()
				must.OK(t, rekeyed.NewAK())
				if _, err := rekeyed.Activate(c); err == nil {
					t.Error("unwrapped for another AK")
				}
				c.Blob[len(c.Blob)-1] ^= 1
				if _, err := tpm.Activate(c); err == nil {
					t.Error("unwrapped a tampered credential")
				}
			}
			for _, c := range []*attest.Credential{nil, {}, {Blob: []byte{1}, Secret: []byte{0, 1}}, {Secret: make([]byte, 256)}} {
				if _, err := tpm.Activate(c); err == nil {
					t.Errorf("unwrapped %+v", c)
				}
			}
		})
	}
}

// TestVendorCertificatesVerify checks that package verify accepts EK certificates from vendors of
// every key kind, including certificates issued by intermediates and certificates with known vendor
// quirks.
func TestVendorCertificatesVerify(t *testing.T) {
	for _, rootKind := range keyKinds {
		for _, kind := range keyKinds {
			t.Run(string(rootKind)+" "+string(kind), func(t *testing.T) {
				root, err := attacker.NewVendor(rootKind)
				must.OK(t, err)
				roots, err := verify.ParseRoots(map[attest.EKClass][]byte{attest.ClassHardware: []byte(root.PEM())}, nil)
				must.OK(t, err)
				issuer, err := root.Intermediate(kind)
				must.OK(t, err)
				tpm := newTestTPM(t, issuer, attacker.P256)
				_, err = verify.CheckEK(tpm.EKCertificate, tpm.Intermediates, roots, time.Now())
				must.OK(t, err)
				negativeSerial, err := root.CertifyRaw(tpm.EK.Public(), attacker.NegativeSerial)
				must.OK(t, err)
				_, err = verify.CheckEK(append(negativeSerial, make([]byte, 100)...), nil, roots, time.Now())
				must.OK(t, err)
			})
		}
	}
	tpmNameOption, err := attacker.WithTPMName("id:53544D20", "ST33", "id:00010102")
	must.OK(t, err)
	vendor := newVendor(t)
	der, err := vendor.Certify(newTestTPM(t, nil, attacker.P256).EK.Public(), tpmNameOption)
	must.OK(t, err)
	roots, err := verify.ParseRoots(map[attest.EKClass][]byte{attest.ClassHardware: []byte(vendor.PEM())}, nil)
	must.OK(t, err)
	ek, err := verify.CheckEK(der, nil, roots, time.Now())
	must.OK(t, err)
	if ek.Manufacturer != "STM" || ek.Model != "ST33" {
		t.Errorf("TPM of %s, model %s", ek.Manufacturer, ek.Model)
	}
}

// TestEventLogReplaysToPCRs checks that go-attestation replays the log written by Measure to the
// TPM's PCR values, and that Boot reproduces those values.
func TestEventLogReplaysToPCRs(t *testing.T) {
	tpm := newTestTPM(t, nil, attacker.P256)
	must.OK(t, tpm.Measure(attacker.PlainBoot()...))
	log, err := tpm.EventLog()
	must.OK(t, err)
	replayedTPM := newTestTPM(t, nil, attacker.P256)
	must.OK(t, replayedTPM.Boot(log))
	parsed, err := goattest.ParseEventLog(log)
	must.OK(t, err)
	for bank, hash := range map[tpm2.TPMAlgID]crypto.Hash{
		tpm2.TPMAlgSHA1: crypto.SHA1, tpm2.TPMAlgSHA256: crypto.SHA256, tpm2.TPMAlgSHA384: crypto.SHA384,
	} {
		var pcrs []goattest.PCR
		for i := range 24 {
			value := tpm.PCR(bank, i)
			if string(value) != string(replayedTPM.PCR(bank, i)) {
				t.Errorf("PCR %d of bank %v differs after Boot", i, bank)
			}
			pcrs = append(pcrs, goattest.PCR{Index: i, Digest: value, DigestAlg: hash})
		}
		events, err := parsed.Verify(pcrs)
		must.OK(t, err)
		if len(events) < len(attacker.PlainBoot()) {
			t.Errorf("%d events", len(events))
		}
	}
}

// TestNewTPMConcurrent checks that many goroutines can create TPMs from one vendor,
// and that all TPM IDs differ.
func TestNewTPMConcurrent(t *testing.T) {
	vendor := newVendor(t)
	ids := make([]attest.TPMID, 500)
	errs := make([]error, 500)
	var wg sync.WaitGroup
	for i := range ids {
		wg.Go(func() {
			tpm, err := attacker.NewTPM(vendor, attacker.P256)
			if err == nil {
				ids[i], err = tpm.ID()
			}
			errs[i] = err
		})
	}
	wg.Wait()
	must.OK(t, errors.Join(errs...))
	seen := map[attest.TPMID]bool{}
	for _, id := range ids {
		if seen[id] {
			t.Fatalf("%s twice", id)
		}
		seen[id] = true
	}
}

func BenchmarkNewTPM(b *testing.B) {
	vendor := newVendor(b)
	for b.Loop() {
		newTestTPM(b, vendor, attacker.P256)
	}
}
