// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// tryLogin runs a login and returns its error, without verifying the quote.
func (h *testHost) tryLogin(t *testing.T, s *fakeServer) error {
	t.Helper()
	var err error
	h.withProver(t, func(prover *host.Prover) { _, err = runLogin(t.Context(), t, prover, s) })
	return err
}

func TestRecordStaysValidAfterReboot(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.renew(t, attest.KindActivate)
	if err := h.sim.Reboot(); err != nil {
		t.Fatal(err)
	}
	h.renew(t, attest.KindKnown)
	if h.commands.Total() != 1 {
		t.Errorf("the first renewal of a boot sent %v", h.commands.Counts())
	}
}

// TPM2_Clear evicts the persistent AK. The recreated AK is the same key, so it can respond to the
// same challenge.
func TestLoginRecreatesAKAfterTPMClear(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for _, kind := range []attest.Kind{attest.KindKnown, attest.KindActivate} {
		t.Run(string(kind), func(t *testing.T) {
			h := newTestHost(t, tpmsim.Start(t))
			h.renew(t, attest.KindActivate)
			if err := h.sim.Clear(); err != nil {
				t.Fatal(err)
			}
			h.renew(t, kind)
			h.renew(t, attest.KindKnown)
			if h.commands.Total() != 1 {
				t.Errorf("the renewal after that sent %v", h.commands.Counts())
			}
		})
	}
}

// TestLoginStartsOverAfterTPMReplacement simulates a replaced motherboard: the TPM is new, but the
// record on disk describes the old TPM.
func TestLoginStartsOverAfterTPMReplacement(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, prepare := range map[string]func(*testing.T, *testHost){
		"new, no attestation key yet": func(*testing.T, *testHost) {},
		"with an attestation key of its own": func(t *testing.T, h *testHost) {
			t.Helper()
			newTestHost(t, h.sim).renew(t, attest.KindKnown)
		},
	} {
		for _, kind := range []attest.Kind{attest.KindKnown, attest.KindActivate} {
			t.Run(name+" "+string(kind), func(t *testing.T) {
				devices := tpmsim.StartN(t, 2)
				h := newTestHost(t, devices[0])
				h.renew(t, kind)
				h.sim = devices[1]
				h.config.Device = devices[1].Device()
				prepare(t, h)
				s := newFakeServer(kind)
				var proof *attest.LoginRequest
				h.withProver(t, func(prover *host.Prover) {
					if _, err := runLogin(t.Context(), t, prover, s); !errors.Is(err, host.ErrStartOver) {
						t.Fatalf("error is %v", err)
					}
					var err error
					if proof, err = runLogin(t.Context(), t, prover, s); err != nil {
						t.Fatalf("when started over: %v", err)
					}
				})
				s.verifyQuote(t, h.sim, proof)
				h.renew(t, attest.KindKnown)
			})
		}
	}
}

func TestCorruptTPMRecordIsIgnored(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.renew(t, attest.KindKnown)
	path := filepath.Join(h.config.StateDir, host.RecordName)
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for name, mutate := range map[string]func(map[string]any){
		"another version":       func(r map[string]any) { r["version"] = 2 },
		"unknown field":         func(r map[string]any) { r["trusted"] = true },
		"another key class":     func(r map[string]any) { r["ek"] = "p384" },
		"another TPM ID":        func(r map[string]any) { r["tpm_id"] = "sha256-" + strings.Repeat("0", 64) },
		"corrupt certificate":   func(r map[string]any) { r["ek_certificate"] = "MIIB" },
		"foreign handle":        func(r map[string]any) { r["ak_handle"] = 0x81000001 },
		"transient handle":      func(r map[string]any) { r["ak_handle"] = 0x80000000 },
		"corrupt key":           func(r map[string]any) { r["ak_public"] = "AAAA" },
		"larger than it may be": func(r map[string]any) { r["tpm_id"] = strings.Repeat("x", 48<<10) },
	} {
		t.Run(name, func(t *testing.T) {
			var fields map[string]any
			if err := json.Unmarshal(good, &fields); err != nil {
				t.Fatal(err)
			}
			mutate(fields)
			data, err := json.Marshal(fields)
			if err != nil {
				t.Fatal(err)
			}
			checkRecordIsRebuilt(t, h, path, data, good)
		})
	}
	for name, data := range map[string]string{"empty": "", "no JSON": "\x00\x01", "null": "null"} {
		t.Run(name, func(t *testing.T) { checkRecordIsRebuilt(t, h, path, []byte(data), good) })
	}
}

// checkRecordIsRebuilt overwrites the TPM record with data. It checks that a renewal reads the keys
// from the TPM and restores the original record.
func checkRecordIsRebuilt(t *testing.T, h *testHost, path string, data, good []byte) {
	t.Helper()
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	h.renew(t, attest.KindKnown)
	if h.commands.Counts()["NV_Read"] == 0 {
		t.Error("a corrupt record was used")
	}
	if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, good) {
		t.Errorf("the record was not rebuilt (%v)", err)
	}
}

// occupyAKHandle persists another program's key at the AK's handle, and returns that key's Name.
func occupyAKHandle(t *testing.T, sim *tpmsim.TPM) tpm2.TPM2BName {
	t.Helper()
	key, err := tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(tpm2.ECCSRKTemplate)}.Execute(sim)
	if err != nil {
		t.Fatal(err)
	}
	_, err = tpm2.EvictControl{
		Auth: tpm2.TPMRHOwner, ObjectHandle: &tpm2.NamedHandle{Handle: key.ObjectHandle, Name: key.Name},
		PersistentHandle: attest.AKHandle,
	}.Execute(sim)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := (tpm2.FlushContext{FlushHandle: key.ObjectHandle}).Execute(sim); err != nil {
		t.Fatal(err)
	}
	return key.Name
}

func TestForeignKeyAtAKHandleIsPreserved(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	name := occupyAKHandle(t, h.sim)
	h.renew(t, attest.KindActivate)
	h.renew(t, attest.KindKnown)
	if counts := h.commands.Counts(); h.commands.Total() != 3 || counts["CreatePrimary"] != 1 {
		t.Errorf("a renewal with a key that cannot be kept sent %v", counts)
	}
	response, err := tpm2.ReadPublic{ObjectHandle: attest.AKHandle}.Execute(h.sim)
	if err != nil || !bytes.Equal(response.Name.Buffer, name.Buffer) {
		t.Errorf("the foreign key is gone (%v)", err)
	}
}

// TestLoginAfterAKHandleIsTaken lets another program take the AK's handle after the AK
// was recorded as persistent.
func TestLoginAfterAKHandleIsTaken(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.renew(t, attest.KindActivate)
	if err := h.sim.Clear(); err != nil {
		t.Fatal(err)
	}
	occupyAKHandle(t, h.sim)
	h.renew(t, attest.KindKnown)
}

func TestLoginWithHierarchyPasswords(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	for hierarchy, value := range map[tpm2.TPMHandle]string{tpm2.TPMRHOwner: "owner", tpm2.TPMRHEndorsement: "endorse"} {
		_, err := tpm2.HierarchyChangeAuth{AuthHandle: hierarchy, NewAuth: tpm2.TPM2BAuth{Buffer: []byte(value)}}.Execute(h.sim)
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := h.tryLogin(t, newFakeServer(attest.KindActivate)); err == nil || !strings.Contains(err.Error(), "authorization value") {
		t.Errorf("without the endorsement's: %v", err)
	}
	h.config.EndorsementAuth = newAuthValue(t, "endorse")
	h.renew(t, attest.KindActivate)
	h.renew(t, attest.KindKnown)
	if h.commands.Counts()["CreatePrimary"] != 1 {
		t.Errorf("without the owner's, a renewal sent %v", h.commands.Counts())
	}
	h.config.OwnerAuth = newAuthValue(t, "owner")
	if err := os.RemoveAll(h.config.StateDir); err != nil {
		t.Fatal(err)
	}
	h.renew(t, attest.KindActivate)
	h.renew(t, attest.KindKnown)
	if h.commands.Total() != 1 {
		t.Errorf("with both, a renewal sent %v", h.commands.Counts())
	}
}

func newAuthValue(t *testing.T, value string) host.AuthValue {
	t.Helper()
	v, err := host.NewAuthValue([]byte(value))
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestUnusableEKCertificateIsReported(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	otherKey, err := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	readableAttrs := tpm2.TPMANV{OwnerRead: true, AuthRead: true}
	for name, tc := range map[string]struct {
		ek     string
		mutate func(*testing.T, *tpmsim.TPM) error
		want   string
	}{
		"erased": {"rsa2048", func(_ *testing.T, sim *tpmsim.TPM) error {
			return sim.DefineNV(0x1c00002, readableAttrs, bytes.Repeat([]byte{0xff}, 900))
		}, "read rsa2048 EK certificate"},
		"no certificate inside": {"rsa2048", func(_ *testing.T, sim *tpmsim.TPM) error {
			return sim.DefineNV(0x1c00002, readableAttrs, []byte{0x30, 3, 2, 1, 5})
		}, "parse EK certificate"},
		"of another class": {"rsa2048", func(t *testing.T, sim *tpmsim.TPM) error {
			installCertificate(t, sim, 0x1c00002, &otherKey.PublicKey)
			return nil
		}, "it is for a p384 key"},
		"of another TPM": {"p384", func(t *testing.T, sim *tpmsim.TPM) error {
			installCertificate(t, sim, 0x1c00016, &otherKey.PublicKey)
			return nil
		}, "does not match its certificate"},
		"not there": {"p256", func(*testing.T, *tpmsim.TPM) error { return nil }, "find p256 EK certificate"},
		"none at all": {"", func(_ *testing.T, sim *tpmsim.TPM) error {
			if err := sim.UndefineNV(0x1c00002); err != nil {
				return err
			}
			return sim.UndefineNV(0x1c00016)
		}, "find EK certificate: no certificate in the TPM"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t, tpmsim.Start(t))
			h.config.EK = tc.ek
			if err := tc.mutate(t, h.sim); err != nil {
				t.Fatal(err)
			}
			if err := h.tryLogin(t, newFakeServer(attest.KindActivate)); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("login: %v", err)
			}
			h.withProver(t, func(prover *host.Prover) {
				_, err := prover.Identity(t.Context(), attest.Selection{Bank: "sha256", PCRs: []int{0}})
				if err == nil || !strings.Contains(err.Error(), tc.want) {
					t.Errorf("identity: %v", err)
				}
			})
		})
	}
}

// The EK is the host's identity, so "auto" must not switch to a different EK type, even if the
// recorded type's certificate disappears.
func TestAutoEKKeepsRecordedKeyType(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.config.EK = "p384"
	h.renew(t, attest.KindActivate)
	h.config.EK = "auto"
	certificate := func() []byte {
		var request *attest.ChallengeRequest
		h.withProver(t, func(prover *host.Prover) {
			var err error
			if request, err = prover.Request(t.Context(), "keylime"); err != nil {
				t.Fatal(err)
			}
		})
		return request.EKCertificate
	}
	before := certificate()
	if err := h.sim.Clear(); err != nil {
		t.Fatal(err)
	}
	h.renew(t, attest.KindActivate) // forces the keys to be read from the TPM again
	if !bytes.Equal(certificate(), before) {
		t.Error("the host changed its endorsement key")
	}
	must.OK(t, h.sim.Clear())
	must.OK(t, h.sim.UndefineNV(0x1c00016))
	if err := h.tryLogin(t, newFakeServer(attest.KindActivate)); err == nil || !strings.Contains(err.Error(), "which this host used before") {
		t.Errorf("its certificate is gone: %v", err)
	}
	h.config.EK = "rsa2048"
	h.renew(t, attest.KindActivate)
}

func TestUnavailableTPMIsReported(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.renew(t, attest.KindKnown)
	h.config.Timeout = 50 * time.Millisecond
	if err := h.sim.Freeze(); err != nil {
		t.Fatal(err)
	}
	if err := h.tryLogin(t, newFakeServer(attest.KindKnown)); !errors.Is(err, host.ErrNoAnswer) || h.commands.Total() != 1 {
		t.Errorf("frozen: %v after %v", err, h.commands.Counts())
	}
	if err := h.sim.Thaw(); err != nil {
		t.Fatal(err)
	}
	if err := h.sim.Stop(); err != nil {
		t.Fatal(err)
	}
	if _, err := host.Open(t.Context(), h.config); !errors.Is(err, host.ErrAbsent) {
		t.Errorf("off: %v", err)
	}
}

func TestConfigCheck(t *testing.T) {
	for _, config := range []host.Config{{EK: "rsa4096"}, {Device: "/etc/passwd"}} {
		if err := config.Check(); err == nil {
			t.Errorf("%+v was accepted", config)
		}
		if _, err := host.Open(t.Context(), config); err == nil {
			t.Errorf("%+v was opened", config)
		}
	}
}

func TestLoginRequiresWritableStateDir(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.config.StateDir = "/proc/self/state"
	if err := h.tryLogin(t, newFakeServer(attest.KindKnown)); err == nil || !strings.Contains(err.Error(), "save TPM record") {
		t.Errorf("error is %v", err)
	}
}

func TestDiscardCachedKeysRereadsTPM(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.renew(t, attest.KindKnown)
	h.withProver(t, func(prover *host.Prover) {
		for i, want := range []bool{true, false} {
			if _, err := prover.Request(t.Context(), "keylime"); err != nil {
				t.Fatal(err)
			}
			if got := prover.DiscardCachedKeys(); got != want {
				t.Errorf("call %d: DiscardCachedKeys() = %v", i, got)
			}
		}
		if h.commands.Counts()["NV_Read"] == 0 {
			t.Error("the TPM was not asked again")
		}
	})
}
