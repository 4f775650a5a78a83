// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// A renewalResult holds the TPM-resident key that a renewal created.
type renewalResult struct {
	key *issuer.Key
}

// renewResidentKey creates a key in the TPM, logs in with it, signs a CSR with it, and confirms the
// login.
func (h *testHost) renewResidentKey(t *testing.T, prover *host.Prover, kind attest.Kind) (renewalResult, error) {
	t.Helper()
	storage, err := prover.Storage(t.Context())
	if err != nil {
		return renewalResult{}, err
	}
	key, err := issuer.NewKey(t.Context(), issuer.ModeResident, storage)
	if err != nil {
		return renewalResult{}, err
	}
	if err := h.loginWithKeys(t, prover, kind, key); err != nil {
		return renewalResult{}, err
	}
	request := issuer.Request{Name: "agent", Usage: issuer.ServerAuth, TTL: time.Hour, CommonName: "agent.keylime.funlab.casa", IP: []netip.Addr{netip.MustParseAddr("127.0.0.1")}}
	if _, err := key.CSR(request); err != nil {
		return renewalResult{}, err
	}
	return renewalResult{key: key}, prover.ConfirmLogin()
}

// loginWithKeys logs in with the given keys. It checks that the server sees resident keys as
// certified, and all other keys as merely claimed.
func (h *testHost) loginWithKeys(t *testing.T, prover *host.Prover, kind attest.Kind, keys ...*issuer.Key) error {
	t.Helper()
	claim := host.Claim{Role: "keylime", Audience: audience, Resident: map[string]tpm.Blob{}}
	for _, key := range keys {
		claim.Keys = append(claim.Keys, key.SPKI())
		if blob := key.Resident(); blob != nil {
			claim.Resident[string(key.SPKI())] = *blob
		}
	}
	request, err := prover.Request(t.Context(), claim.Role)
	if err != nil {
		return err
	}
	s := newFakeServer(kind)
	login, err := prover.Login(t.Context(), claim, s.challenge(t, request))
	if err != nil {
		return err
	}
	s.verifyLogin(t, login, claim)
	return nil
}

// verifyLogin verifies login with attest/verify, the code that the real server uses.
func (s *fakeServer) verifyLogin(t *testing.T, login *attest.LoginRequest, claim host.Claim) {
	t.Helper()
	ak, err := attest.ParseAK(s.request.AKPublic)
	if err != nil {
		t.Fatal(err)
	}
	challenge := verify.Challenge{Kind: s.kind, AK: ak, Secret: s.secret, Selection: s.selection}
	if _, err := verify.Login(login, challenge, []string{audience}); err != nil {
		t.Errorf("attest/verify refuses the login: %v", err)
	}
	for i, resident := range verify.ResidentKeys(login) {
		if _, want := claim.Resident[string(login.Keys[i])]; resident != want {
			t.Errorf("key %d: proven to be in the TPM: %v, want %v", i, resident, want)
		}
	}
}

// mustRenewResidentKey runs renewResidentKey with a new Prover, and fails the test on error.
func (h *testHost) mustRenewResidentKey(t *testing.T, kind attest.Kind) renewalResult {
	t.Helper()
	var result renewalResult
	h.withProver(t, func(prover *host.Prover) {
		var err error
		if result, err = h.renewResidentKey(t, prover, kind); err != nil {
			t.Fatal(err)
		}
	})
	return result
}

func persistSRK(t *testing.T, sim *tpmsim.TPM) {
	t.Helper()
	if _, err := sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm.SRKTemplate()); err != nil {
		t.Fatal(err)
	}
}

// noPersistentSRK leaves the TPM as swtpm created it, without a persistent SRK.
func noPersistentSRK(*testing.T, *tpmsim.TPM) {}

// Real TPMs are slow. A renewal with a resident key must therefore send only five commands if the
// SRK and AK are persistent and recorded.
func TestResidentKeyRenewalSendsFiveCommands(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	persistSRK(t, h.sim)
	h.mustRenewResidentKey(t, attest.KindActivate)
	want := map[string]int{"CreateLoaded": 1, "Certify": 1, "Quote": 1, "Sign": 1, "FlushContext": 1}
	for range 2 {
		h.mustRenewResidentKey(t, attest.KindKnown)
		if diff := cmp.Diff(want, h.commands.Counts()); diff != "" {
			t.Errorf("a renewal cost other commands than it should (-want +got):\n%s", diff)
		}
	}
}

// When no key is persistent, the AK, the EK and the new key must all fit in the TPM's object slots
// at once.
func TestFirstLoginWithoutPersistentKeys(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for _, ek := range []string{"rsa2048", "p256", "p384"} {
		t.Run(ek, func(t *testing.T) {
			h := newTestHost(t, tpmsim.Start(t))
			h.config.EK = ek
			installP256Certificate(t, h.sim)
			for _, handle := range []tpm2.TPMHandle{0x81010001, 0x81010016} {
				if err := h.sim.Evict(handle); err != nil {
					t.Fatal(err)
				}
			}
			occupyAKHandle(t, h.sim)
			for range 2 {
				result := h.mustRenewResidentKey(t, attest.KindActivate)
				if result.key.Resident() == nil {
					t.Error("the key is not in the TPM")
				}
			}
			if h.commands.Counts()["EvictControl"] != 0 || h.commands.Counts()["CreatePrimary"] < 3 {
				t.Errorf("sent %v", h.commands.Counts())
			}
		})
	}
}

func TestLoginCertifiesOnlyResidentKeys(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.withProver(t, func(prover *host.Prover) {
		storage, err := prover.Storage(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var keys []*issuer.Key
		for _, mode := range []issuer.Mode{issuer.ModeResident, issuer.ModeSealed, issuer.ModeFile, issuer.ModeResident} {
			key, err := issuer.NewKey(t.Context(), mode, storage)
			if err != nil {
				t.Fatal(err)
			}
			keys = append(keys, key)
		}
		if err := h.loginWithKeys(t, prover, attest.KindActivate, keys...); err != nil {
			t.Error(err)
		}
	})
}

// seal runs a renewal, which records the SRK, and then seals a secret under that SRK.
func (h *testHost) seal(t *testing.T) (blob tpm.Blob) {
	t.Helper()
	h.withProver(t, func(prover *host.Prover) {
		if _, err := h.renewResidentKey(t, prover, attest.KindKnown); err != nil {
			t.Fatal(err)
		}
		storage, err := prover.Storage(t.Context())
		if err == nil {
			blob, err = storage.Seal(t.Context(), []byte("secret"), tpm.SealPolicy{})
		}
		if err != nil {
			t.Fatal(err)
		}
	})
	return blob
}

// unseal unseals blob under the recorded SRK, as a host does at boot.
func (h *testHost) unseal(t *testing.T, blob tpm.Blob) (err error) {
	t.Helper()
	h.withProver(t, func(prover *host.Prover) {
		var storage *tpm.Storage
		if storage, err = prover.RecordedStorage(t.Context()); err != nil {
			return
		}
		var secret []byte
		if secret, err = storage.Unseal(t.Context(), blob, tpm.SealPolicy{}); err == nil && string(secret) != "secret" {
			t.Errorf("unsealed %q", secret)
		}
	})
	return err
}

// TestUnsealCommandCount checks the commands that unsealing sends with a recorded SRK, both
// persistent and transient.
func TestUnsealCommandCount(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, tc := range map[string]struct {
		prepare func(*testing.T, *tpmsim.TPM)
		want    map[string]int
	}{
		"persistent root":        {persistSRK, map[string]int{"Load": 1, "StartAuthSession": 1, "Unseal": 1, "FlushContext": 1}},
		"root made for each use": {noPersistentSRK, map[string]int{"CreatePrimary": 1, "Load": 1, "StartAuthSession": 1, "Unseal": 1, "FlushContext": 2}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t, tpmsim.Start(t))
			tc.prepare(t, h.sim)
			blob := h.seal(t)
			if err := h.unseal(t, blob); err != nil {
				t.Error(err)
			}
			if diff := cmp.Diff(tc.want, h.commands.Counts()); diff != "" {
				t.Errorf("unsealing cost other commands than it should (-want +got):\n%s", diff)
			}
		})
	}
}

// TestUnsealAfterSRKChange checks that unsealing fails after the SRK has changed. Once
// a renewal has switched to the new SRK, newly sealed secrets can be unsealed. Secrets sealed under
// the old SRK remain lost.
func TestUnsealAfterSRKChange(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	clearTPM := func(t *testing.T, h *testHost) {
		t.Helper()
		if err := h.sim.Clear(); err != nil {
			t.Fatal(err)
		}
	}
	for name, change := range map[string]func(*testing.T, *testHost){
		"cleared": clearTPM,
		"cleared, with a new root": func(t *testing.T, h *testHost) {
			t.Helper()
			clearTPM(t, h)
			persistSRK(t, h.sim)
		},
		"cleared, with an RSA key in its place": func(t *testing.T, h *testHost) {
			t.Helper()
			clearTPM(t, h)
			if _, err := h.sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm2.RSASRKTemplate); err != nil {
				t.Fatal(err)
			}
		},
		"another TPM": func(t *testing.T, h *testHost) {
			t.Helper()
			h.sim = tpmsim.Device(t, 1)
			h.config.Device = h.sim.Device()
		},
	} {
		for srkKind, prepare := range map[string]func(*testing.T, *tpmsim.TPM){"persistent root": persistSRK, "root made for each use": noPersistentSRK} {
			t.Run(name+", "+srkKind, func(t *testing.T) {
				h := newTestHost(t, tpmsim.Start(t))
				prepare(t, h.sim)
				oldBlob := h.seal(t)
				change(t, h)
				if err := h.unseal(t, oldBlob); !errors.Is(err, host.ErrStorage) {
					t.Errorf("unseal: %v", err)
				}
				h.withProver(t, func(prover *host.Prover) { h.renewUnderNewSRK(t, prover) })
				blob := h.seal(t)
				if err := h.unseal(t, blob); err != nil {
					t.Error(err)
				}
				if err := h.unseal(t, oldBlob); !errors.Is(err, host.ErrStorage) {
					t.Errorf("unseal what was lost: %v", err)
				}
			})
		}
	}
}

// renewUnderNewSRK runs a renewal, and recovers from ErrStorage and ErrStartOver by retrying.
func (h *testHost) renewUnderNewSRK(t *testing.T, prover *host.Prover) {
	t.Helper()
	_, err := h.renewResidentKey(t, prover, attest.KindActivate)
	if errors.Is(err, host.ErrStorage) {
		if err = prover.DiscardRecordedSRK(t.Context()); err == nil {
			_, err = h.renewResidentKey(t, prover, attest.KindActivate)
		}
	}
	if errors.Is(err, host.ErrStartOver) {
		_, err = h.renewResidentKey(t, prover, attest.KindActivate)
	}
	if err != nil {
		t.Fatal(err)
	}
}
