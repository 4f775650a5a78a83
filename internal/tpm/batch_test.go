// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

func sealTwoSecrets(ctx context.Context, storage *tpm.Storage, policy tpm.SealPolicy) (blobs [2]tpm.Blob, err error) {
	for i := range blobs {
		if blobs[i], err = storage.Seal(ctx, testSecret, policy); err != nil {
			break
		}
	}
	return blobs, err
}

// openBatch opens the simulated TPM through an interposer and begins a batch. The interposer lets
// the test send its own commands to the TPM while the batch is open.
func openBatch(t *testing.T, sim *tpmsim.TPM, respond func(command []byte) []byte) (*tpm.Storage, *tpmsim.Counter) {
	t.Helper()
	device := sim.Interpose(t, respond)
	conn, counter := openTPM(t, sim, func(c *tpm.Config) { c.Device = device })
	storage := openStorage(t, conn, nil)
	storage.BeginBatch()
	counter.Reset()
	return storage, counter
}

func passThrough([]byte) []byte { return nil }

func mustSeal(t *testing.T, storage *tpm.Storage, policy tpm.SealPolicy) tpm.Blob {
	t.Helper()
	blob, err := storage.Seal(t.Context(), testSecret, policy)
	if err != nil {
		t.Fatal(err)
	}
	return blob
}

func mustUnseal(t *testing.T, storage *tpm.Storage, blob tpm.Blob, policy tpm.SealPolicy) {
	t.Helper()
	got, err := storage.Unseal(t.Context(), blob, policy)
	if err != nil || !bytes.Equal(got, testSecret) {
		t.Fatalf("unsealed %d bytes: %v", len(got), err)
	}
}

func wantLoadedHandleCount(t *testing.T, sim *tpmsim.TPM, want int) {
	t.Helper()
	if loaded, err := sim.Leaks(); err != nil || len(loaded) != want {
		t.Fatalf("loaded handles are %x, want %d: %v", loaded, want, err)
	}
}

func TestBatchEncryptsEverySecretOnBus(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, prepare := range srkSetups {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			prepare(t, sim)
			current := currentPolicy(t, sim, 7)
			storage, counter := openBatch(t, sim, func(command []byte) []byte {
				response, err := sim.Send(command)
				if err != nil {
					t.Error(err)
				}
				if bytes.Contains(command, testSecret[:16]) || bytes.Contains(response, testSecret[:16]) {
					t.Errorf("%s has the secret in the clear", tpm.CommandName(command))
				}
				return response
			})
			policies := []tpm.SealPolicy{{}, {}, current, withExtraStates(current, 3), current}
			var blobs []tpm.Blob
			for _, policy := range policies {
				blobs = append(blobs, mustSeal(t, storage, policy))
			}
			for i, policy := range policies {
				mustUnseal(t, storage, blobs[i], policy)
			}
			if counts := counter.Counts(); counts["StartAuthSession"] != 3 || counts["CreatePrimary"] > 1 {
				t.Errorf("want one session of each kind and at most one primary key, got %v", counts)
			}
			if err := storage.EndBatch(t.Context()); err != nil {
				t.Fatal(err)
			}
			wantLoadedHandleCount(t, sim, 0)
		})
	}
}

func TestBatchChecksPolicyForEachSecret(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	current := currentPolicy(t, sim, 7)
	storage, _ := openBatch(t, sim, passThrough)
	first, second := mustSeal(t, storage, current), mustSeal(t, storage, current)
	multiState := mustSeal(t, storage, withExtraStates(current, 2))
	mustUnseal(t, storage, first, current)
	if err := sim.Extend(7, tpm2.TPMAlgSHA256, eventDigest); err != nil {
		t.Fatal(err)
	}
	if _, err := storage.Unseal(t.Context(), second, current); !errors.Is(err, tpm.ErrPCRMismatch) {
		t.Errorf("after PCR 7 changed, got %v, want ErrState", err)
	}
	mustUnseal(t, storage, multiState, withExtraStates(current, 2))
}

func TestBatchContinuesAfterFailure(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, prepare := range srkSetups {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			prepare(t, sim)
			current := currentPolicy(t, sim, 7)
			createCount := 0
			storage, _ := openBatch(t, sim, func(command []byte) []byte {
				if tpm.CommandName(command) != "Create" {
					return nil
				}
				createCount++
				if createCount != 2 {
					return nil
				}
				// Let the TPM run the command, which advances the session's nonce, but return an
				// error to the caller.
				if _, err := sim.Send(command); err != nil {
					t.Error(err)
				}
				return tpmsim.Refusal(uint32(tpm2.TPMRCFailure))
			})
			first := mustSeal(t, storage, current)
			if _, err := storage.Seal(t.Context(), testSecret, current); !errors.Is(err, tpm2.TPMRCFailure) {
				t.Fatalf("got %v, want TPM_RC_FAILURE", err)
			}
			wantLoadedHandleCount(t, sim, 0)
			third := mustSeal(t, storage, current)

			mustUnseal(t, storage, first, current)
			corrupt := tpm.Blob{Public: first.Public, Private: third.Private}
			if _, err := storage.Unseal(t.Context(), corrupt, current); !errors.Is(err, tpm.ErrWrongSRK) {
				t.Fatalf("got %v, want ErrStorage", err)
			}
			wantLoadedHandleCount(t, sim, 0)
			mustUnseal(t, storage, third, current)
		})
	}
}

// swtpm has three object slots, three session slots and no resource manager. The test occupies all
// slots except those that a single Unseal needs.
func TestBatchWorksWithMinimalFreeSlots(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, prepare := range srkSetups {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			prepare(t, sim)
			current := currentPolicy(t, sim, 7)
			occupied, err := sim.Occupy(1)
			if err != nil {
				t.Fatal(err)
			}
			for range 2 {
				session, _, err := tpm2.HMACSession(sim, tpm2.TPMAlgSHA256, 16)
				if err != nil {
					t.Fatal(err)
				}
				occupied = append(occupied, session.Handle())
			}
			storage, _ := openBatch(t, sim, passThrough)
			for _, policy := range []tpm.SealPolicy{current, {}} {
				blobs, err := sealTwoSecrets(t.Context(), storage, policy)
				if err != nil {
					t.Fatal(err)
				}
				for _, blob := range blobs {
					mustUnseal(t, storage, blob, policy)
				}
			}
			if err := sim.Flush(occupied...); err != nil {
				t.Fatal(err)
			}
		})
	}
}

func TestBatchRejectsDifferentSRK(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, prepare := range srkSetups {
		t.Run(name, func(t *testing.T) {
			devices := tpmsim.StartN(t, 2)
			for _, sim := range devices {
				prepare(t, sim)
			}
			blob, policy, known := sealToPCR7(t, devices[0])
			conn, _ := openTPM(t, devices[1])
			storage := openStorage(t, conn, known)
			storage.BeginBatch()
			for range 2 {
				if _, err := storage.Seal(t.Context(), testSecret, policy); !errors.Is(err, tpm.ErrWrongSRK) {
					t.Errorf("Seal: got %v, want ErrStorage", err)
				}
				if _, err := storage.Unseal(t.Context(), blob, policy); !errors.Is(err, tpm.ErrWrongSRK) {
					t.Errorf("Unseal: got %v, want ErrStorage", err)
				}
			}
		})
	}
}

func TestUnsealRetriesIfSessionWasNotReset(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	policy := currentPolicy(t, sim, 7)
	var policyCommands atomic.Int32
	storage, _ := openBatch(t, sim, func(command []byte) []byte {
		// Running the command twice leaves the digest that such a TPM has at the second use.
		if tpm2.TPMCC(binary.BigEndian.Uint32(command[6:])) == tpm2.TPMCCPolicyPCR && policyCommands.Add(1) == 2 {
			if _, err := sim.Send(command); err != nil {
				t.Error(err)
			}
		}
		return nil
	})
	blob := mustSeal(t, storage, policy)
	mustUnseal(t, storage, blob, policy)
	mustUnseal(t, storage, blob, policy)
	if err := storage.EndBatch(t.Context()); err != nil || policyCommands.Load() != 3 {
		t.Errorf("%d policy commands: %v", policyCommands.Load(), err)
	}
}
