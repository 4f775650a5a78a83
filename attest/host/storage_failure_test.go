// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// A dictionary-attack lockout caused by another program must not affect the first login, resident
// keys or sealed secrets.
func TestLockoutDoesNotAffectHost(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for _, ek := range []string{"rsa2048", "p384"} {
		t.Run(ek, func(t *testing.T) {
			h := newTestHost(t, tpmsim.Start(t))
			h.config.EK = ek
			if err := h.sim.LockOut(); err != nil {
				t.Fatal(err)
			}
			h.mustRenewResidentKey(t, attest.KindActivate)
			if err := h.unseal(t, h.seal(t)); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestRenewalWithHierarchyPasswords checks that a hierarchy's password is required only when it is
// needed, and that the error names the hierarchy.
func TestRenewalWithHierarchyPasswords(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, tc := range map[string]struct {
		hierarchy  tpm2.TPMHandle
		persistent bool
		want       string // expected error if no password is configured, or ""
	}{
		"owner, persistent root":        {tpm2.TPMRHOwner, true, ""},
		"owner, root made for each use": {tpm2.TPMRHOwner, false, ""},
		"endorsement":                   {tpm2.TPMRHEndorsement, true, "wrong authorization value for the endorsement hierarchy"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t, tpmsim.Start(t))
			if tc.persistent {
				persistSRK(t, h.sim)
			}
			if err := h.sim.SetAuth(tc.hierarchy, "password"); err != nil {
				t.Fatal(err)
			}
			h.withProver(t, func(prover *host.Prover) {
				_, err := h.renewResidentKey(t, prover, attest.KindActivate)
				if tc.want != "" && (!errors.Is(err, host.ErrAuth) || errors.Is(err, host.ErrStorage) || !strings.Contains(err.Error(), tc.want)) ||
					tc.want == "" && err != nil {
					t.Errorf("without the password: %v", err)
				}
			})
			h.config.OwnerAuth = host.AuthValue{}
			h.config.EndorsementAuth = newAuthValue(t, "password")
			if tc.hierarchy == tpm2.TPMRHOwner {
				h.config.OwnerAuth = newAuthValue(t, "password")
				h.config.EndorsementAuth = host.AuthValue{}
			}
			h.mustRenewResidentKey(t, attest.KindActivate)
			if err := h.unseal(t, h.seal(t)); err != nil {
				t.Error(err)
			}
		})
	}
}

// Without a resource manager, other programs can occupy the TPM's object slots. A renewal must then
// fail with ErrBusy and leak nothing, and must succeed once enough slots are free.
func TestRenewalWithFullObjectSlots(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	persistSRK(t, h.sim)
	blob := h.seal(t)
	for usedSlots := 3; usedSlots > 0; usedSlots-- {
		occupiedHandles, err := h.sim.Occupy(usedSlots)
		if err != nil {
			t.Fatal(err)
		}
		failed := false
		h.withProver(t, func(prover *host.Prover) {
			_, err := h.renewResidentKey(t, prover, attest.KindKnown)
			failed = err != nil
			if failed && (!errors.Is(err, host.ErrBusy) || errors.Is(err, host.ErrStorage)) {
				t.Errorf("%d slots taken: %v", usedSlots, err)
			}
		})
		if err := h.unseal(t, blob); err != nil && !errors.Is(err, host.ErrBusy) {
			t.Errorf("%d slots taken, unseal: %v", usedSlots, err)
		}
		if usedSlots == 3 && !failed {
			t.Error("a renewal without any slot")
		}
		if usedSlots == 1 && failed {
			t.Error("two slots are enough where root and attestation key are persistent")
		}
		leakedHandles, err := h.sim.Leaks()
		if err != nil || len(leakedHandles) != usedSlots {
			t.Errorf("%d slots taken: afterwards %x (%v)", usedSlots, leakedHandles, err)
		}
		if err := h.sim.Flush(occupiedHandles...); err != nil {
			t.Fatal(err)
		}
	}
}

// TestStorageRejectsSRKSubstitutedByInterposer checks the first use of the SRK. An interposer
// returns its own public key for the SRK, but the AK's certification does not match that key.
func TestStorageRejectsSRKSubstitutedByInterposer(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	devices := tpmsim.StartN(t, 2)
	h := newTestHost(t, devices[0])
	for _, sim := range devices {
		persistSRK(t, sim)
	}
	h.config.Device = h.sim.Interpose(t, func(command []byte) []byte {
		if tpm.CommandName(command) != "ReadPublic" || firstHandle(command) != tpm.SRKHandle {
			return nil
		}
		return sendTo(t, devices[1], command)
	})
	h.withProver(t, func(prover *host.Prover) {
		if _, err := prover.Storage(t.Context()); err == nil || !strings.Contains(err.Error(), "another key") {
			t.Errorf("error is %v", err)
		}
	})
}

// An interposer that impersonates the whole TPM, including the AK, cannot log in. The Prover must
// never record the interposer's SRK, and must stop using it once the real TPM responds again.
func TestInterposerSRKIsNeverRecorded(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	devices := tpmsim.StartN(t, 2)
	h := newTestHost(t, devices[0])
	for _, sim := range devices {
		persistSRK(t, sim)
	}
	path := filepath.Join(h.config.StateDir, host.RootRecordName)
	interposed := true
	h.config.Device = h.sim.Interpose(t, func(command []byte) []byte {
		if !interposed {
			return nil
		}
		return sendTo(t, devices[1], command)
	})
	h.withProver(t, func(prover *host.Prover) {
		if _, err := prover.Storage(t.Context()); err != nil {
			t.Fatal(err)
		}
	})
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("an SRK was recorded before a successful login (%v)", err)
	}
	h.withProver(t, func(prover *host.Prover) {
		before, err := prover.Storage(t.Context()) // the TPM record still holds the interposer's keys
		if err != nil {
			t.Fatal(err)
		}
		interposed = false
		h.renewUnderNewSRK(t, prover)
		after, err := prover.Storage(t.Context())
		if err != nil || string(before.Root().Public) == string(after.Root().Public) {
			t.Errorf("the root is still the interposer's (%v)", err)
		}
		if _, err := after.Seal(t.Context(), []byte("secret"), tpm.SealPolicy{}); err != nil {
			t.Error(err)
		}
	})
}

func firstHandle(command []byte) tpm2.TPMHandle {
	return tpm2.TPMHandle(uint32(command[10])<<24 | uint32(command[11])<<16 | uint32(command[12])<<8 | uint32(command[13]))
}

func sendTo(t *testing.T, sim *tpmsim.TPM, command []byte) []byte {
	t.Helper()
	response, err := sim.Send(command)
	if err != nil {
		t.Error(err)
	}
	return response
}

// TestCanceledRenewalLeaksNoHandles cancels a renewal at each TPM command in turn, and checks that
// nothing stays loaded.
func TestCanceledRenewalLeaksNoHandles(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, prepare := range map[string]func(*testing.T, *tpmsim.TPM){"persistent root": persistSRK, "nothing persistent": func(t *testing.T, sim *tpmsim.TPM) {
		t.Helper()
		occupyAKHandle(t, sim)
	}} {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			prepare(t, sim)
			for n := 1; renewAndCancelAt(t, sim, n); n++ {
				if leaked, err := sim.Leaks(); err != nil || len(leaked) != 0 {
					t.Fatalf("cancelled at command %d: %x left (%v)", n, leaked, err)
				}
			}
		})
	}
}

// renewAndCancelAt runs a host's first renewal and cancels its context at the nth TPM command. It
// reports whether the renewal reached that command.
func renewAndCancelAt(t *testing.T, sim *tpmsim.TPM, n int) bool {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	commandCount := 0
	h := newTestHost(t, sim)
	h.config.Device = sim.Interpose(t, func([]byte) []byte {
		commandCount++
		if commandCount == n {
			cancel()
		}
		return nil
	})
	prover, err := host.Open(t.Context(), h.config)
	if err != nil {
		t.Fatal(err)
	}
	err = func() error {
		storage, err := prover.Storage(ctx)
		if err != nil {
			return err
		}
		key, err := issuer.NewKey(ctx, issuer.ModeResident, storage)
		if err != nil {
			return err
		}
		request, err := prover.Request(ctx, "keylime")
		if err != nil {
			return err
		}
		claim := host.Claim{Role: "keylime", Audience: audience, Keys: [][]byte{key.SPKI()}, Resident: map[string]tpm.Blob{string(key.SPKI()): *key.Resident()}}
		_, err = prover.Login(ctx, claim, newFakeServer(attest.KindActivate).challenge(t, request))
		return err
	}()
	if closeErr := prover.Close(); closeErr != nil {
		t.Errorf("cancelled at command %d: %v", n, closeErr)
	}
	if commandCount < n && err != nil {
		t.Errorf("not cancelled, and still: %v", err)
	}
	return commandCount >= n
}
