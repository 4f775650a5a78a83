// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// testSecret has the size of a P-256 private key in SEC 1 encoding.
var testSecret = bytes.Repeat([]byte{7}, 121)

// eventDigest is the digest with which the tests extend PCRs.
var eventDigest = bytes.Repeat([]byte{1}, 32)

// currentPolicy returns a policy that matches the current value of one PCR.
func currentPolicy(t *testing.T, sim *tpmsim.TPM, pcr int) tpm.SealPolicy {
	t.Helper()
	value, err := sim.PCR(pcr, tpm2.TPMAlgSHA256)
	if err != nil {
		t.Fatal(err)
	}
	return tpm.SealPolicy{Bank: tpm2.TPMAlgSHA256, PCRs: []int{pcr}, States: [][][]byte{{value}}}
}

// withExtraStates expands a single-PCR policy to n states. The second state is the PCR's value
// after it is extended with eventDigest. The remaining n-2 states hold values that the PCR never
// has.
func withExtraStates(policy tpm.SealPolicy, n int) tpm.SealPolicy {
	next := sha256.Sum256(append(bytes.Clone(policy.States[0][0]), eventDigest...))
	policy.States = append(policy.States[:1:1], [][]byte{next[:]})
	for i := 2; i < n; i++ {
		policy.States = append(policy.States, [][]byte{bytes.Repeat([]byte{byte(i)}, 32)})
	}
	return policy
}

// TestUnsealSucceedsOnlyInPolicyStates checks policies with zero to eight states, and the exact
// commands that sealing and unsealing send for each.
func TestUnsealSucceedsOnlyInPolicyStates(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	persistSRK(t, sim)
	current := currentPolicy(t, sim, 7)
	policies := map[string]tpm.SealPolicy{"any": {}, "here": current, "8 states": withExtraStates(current, 8)}
	for n := 2; n < tpm.MaxPolicyStates; n++ {
		policies[fmt.Sprintf("%d states", n)] = withExtraStates(current, n)
	}
	conn, counter := openTPM(t, sim)
	storage := openStorage(t, conn, nil)
	sealed := map[string]tpm.Blob{}
	for name, policy := range policies {
		counter.Reset()
		blob, err := storage.Seal(t.Context(), testSecret, policy)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		wantCommandCounts(t, counter, "sealing for "+name, map[string]int{"StartAuthSession": 1, "Create": 1})
		got, err := storage.Unseal(t.Context(), blob, policy)
		if err != nil || !bytes.Equal(got, testSecret) {
			t.Errorf("%s: %v", name, err)
		}
		wantCommandCounts(t, counter, "unsealing for "+name, expectedUnsealCommands(policy))
		sealed[name] = blob
	}
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	if err := sim.Extend(7, tpm2.TPMAlgSHA256, eventDigest); err != nil {
		t.Fatal(err)
	}
	conn, _ = openTPM(t, sim)
	storage = openStorage(t, conn, nil)
	for name, policy := range policies {
		got, err := storage.Unseal(t.Context(), sealed[name], policy)
		switch {
		case name == "here" && !errors.Is(err, tpm.ErrPCRMismatch):
			t.Errorf("after an unannounced PCR change: %v", err)
		case name != "here" && (err != nil || !bytes.Equal(got, testSecret)):
			t.Errorf("%s, in the announced state: %v", name, err)
		}
	}
	if _, err := storage.Unseal(t.Context(), sealed["here"], tpm.SealPolicy{}); err == nil {
		t.Error("without its policy the secret was given out")
	}
	if _, err := storage.Unseal(t.Context(), sealed["here"], policies["2 states"]); !errors.Is(err, tpm.ErrPCRMismatch) {
		t.Errorf("by another policy: %v", err)
	}
}

// expectedUnsealCommands returns the expected command counts for unsealing under a persistent SRK.
func expectedUnsealCommands(policy tpm.SealPolicy) map[string]int {
	want := map[string]int{"Load": 1, "StartAuthSession": 1, "Unseal": 1, "FlushContext": 1}
	if len(policy.States) > 0 {
		want["PolicyPCR"], want["FlushContext"] = 1, 2
	}
	if len(policy.States) > 1 {
		want["PolicyOR"] = 1
	}
	return want
}

// A transient SRK adds two commands to each operation: TPM2_CreatePrimary and TPM2_FlushContext.
func TestSealCommandCountWithTransientSRK(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	conn, counter := openTPM(t, sim)
	storage := openStorage(t, conn, nil)
	counter.Reset()
	blob, err := storage.Seal(t.Context(), testSecret, tpm.SealPolicy{})
	if err != nil {
		t.Fatal(err)
	}
	wantCommandCounts(t, counter, "sealing", map[string]int{"CreatePrimary": 1, "StartAuthSession": 1, "Create": 1, "FlushContext": 1})
	if _, err := storage.Unseal(t.Context(), blob, tpm.SealPolicy{}); err != nil {
		t.Fatal(err)
	}
	wantCommandCounts(t, counter, "unsealing", map[string]int{"CreatePrimary": 1, "Load": 1, "StartAuthSession": 1, "Unseal": 1, "FlushContext": 2})
}

func TestSealRejectsInvalidInput(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	current := currentPolicy(t, sim, 7)
	conn, counter := openTPM(t, sim)
	storage := openStorage(t, conn, nil)
	counter.Reset()
	shortValue := current
	nineStates := withExtraStates(current, 9)
	duplicatePCR := current
	pcrOutOfRange := current
	noPCRs := current
	shortValue.States = [][][]byte{{{1}}}
	duplicatePCR.PCRs = []int{7, 7}
	duplicatePCR.States = [][][]byte{{current.States[0][0], current.States[0][0]}}
	pcrOutOfRange.PCRs = []int{24}
	noPCRs.PCRs = nil
	for name, tc := range map[string]struct {
		secret []byte
		policy tpm.SealPolicy
	}{
		"nothing": {nil, current}, "too much": {make([]byte, tpm.MaxSecretSize+1), current},
		"a value of another bank": {testSecret, shortValue}, "nine states": {testSecret, nineStates}, "a PCR twice": {testSecret, duplicatePCR},
		"a PCR that is not there": {testSecret, pcrOutOfRange}, "states of no PCRs": {testSecret, noPCRs},
		"PCRs without a state": {testSecret, tpm.SealPolicy{Bank: tpm2.TPMAlgSHA256, PCRs: []int{7}}},
	} {
		if _, err := storage.Seal(t.Context(), tc.secret, tc.policy); err == nil {
			t.Errorf("%s was sealed", name)
		}
	}
	if counter.Total() != 0 {
		t.Errorf("the TPM was asked: %v", counter.Counts())
	}
}

// A running system extends PCRs constantly. A change to a PCR outside the policy causes a retry,
// whereas a change to a PCR in the policy causes ErrPCRMismatch.
func TestUnsealRetriesIfPCRChanges(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, tc := range map[string]struct {
		pcr   int // the PCR that is extended
		times int
		want  error
	}{
		"another": {10, 6, nil}, "the policy's": {7, 1, tpm.ErrPCRMismatch},
	} {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			current := currentPolicy(t, sim, 7)
			extendCount := 0
			device := sim.Interpose(t, func(command []byte) []byte {
				if tpm.CommandName(command) == "Unseal" && extendCount < tc.times {
					extendCount++
					if err := sim.Extend(tc.pcr, tpm2.TPMAlgSHA256, eventDigest); err != nil {
						t.Error(err)
					}
				}
				return nil
			})
			conn, _ := openTPM(t, sim, func(c *tpm.Config) { c.Device = device })
			storage := openStorage(t, conn, nil)
			blob, err := storage.Seal(t.Context(), testSecret, current)
			if err != nil {
				t.Fatal(err)
			}
			got, err := storage.Unseal(t.Context(), blob, current)
			if !errors.Is(err, tc.want) || tc.want == nil && !bytes.Equal(got, testSecret) {
				t.Errorf("%d bytes, %v", len(got), err)
			}
		})
	}
}

// openStorageUnderIMA returns a Storage in a batch, and a secret that is sealed to PCR 7. Before
// every TPM2_Unseal, PCR 10 is extended and onUnseal is called.
func openStorageUnderIMA(t *testing.T, wait time.Duration, onUnseal func()) (*tpm.Storage, tpm.Blob, tpm.SealPolicy) {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	blob, policy, _ := sealToPCR7(t, sim)
	device := sim.Interpose(t, func(command []byte) []byte {
		if tpm.CommandName(command) == "Unseal" {
			onUnseal()
			if err := sim.Extend(10, tpm2.TPMAlgSHA256, eventDigest); err != nil {
				t.Error(err)
			}
		}
		return nil
	})
	conn, _ := openTPM(t, sim, func(c *tpm.Config) {
		c.Device = device
		c.PCRWait = wait
	})
	storage := openStorage(t, conn, nil)
	storage.BeginBatch()
	return storage, blob, policy
}

// The first secret uses up the wait. The second gets only the minimum number of attempts, as does a
// TPM so slow that one attempt outlasts the wait.
func TestUnsealSharesOneWaitAmongSecrets(t *testing.T) {
	const wait = 400 * time.Millisecond
	var attempts atomic.Int32
	storage, blob, policy := openStorageUnderIMA(t, wait, func() { attempts.Add(1) })
	for secret := range 2 {
		attempts.Store(0)
		start := time.Now()
		if _, err := storage.Unseal(t.Context(), blob, policy); !errors.Is(err, tpm.ErrUnsealInterrupted) || !errors.Is(err, tpm.ErrPCRChanged) {
			t.Errorf("the error is %v", err)
		}
		if elapsed := time.Since(start); secret == 0 && elapsed < wait {
			t.Errorf("gave up after %s", elapsed)
		}
	}
	if got := attempts.Load(); got != 5 {
		t.Errorf("%d attempts for the second secret", got)
	}
}

func TestUnsealStopsRetryingWhenCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	storage, blob, policy := openStorageUnderIMA(t, time.Hour, cancel)
	if _, err := storage.Unseal(ctx, blob, policy); !errors.Is(err, context.Canceled) {
		t.Errorf("the error is %v", err)
	}
}

// A TPM that does not reset a used policy session already notices an extension in TPM2_PolicyPCR.
func TestUnsealRetriesIfPolicyPCRReportsChange(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	blob, policy, _ := sealToPCR7(t, sim)
	refused := false
	device := sim.Interpose(t, func(command []byte) []byte {
		if tpm.CommandName(command) != "PolicyPCR" || refused {
			return nil
		}
		refused = true
		return tpmsim.Refusal(uint32(tpm2.TPMRCPCRChanged))
	})
	conn, _ := openTPM(t, sim, func(c *tpm.Config) { c.Device = device })
	if got, err := openStorage(t, conn, nil).Unseal(t.Context(), blob, policy); err != nil || !bytes.Equal(got, testSecret) {
		t.Errorf("%d bytes, %v", len(got), err)
	}
}

// Existing secrets must still unseal after another program has persisted or evicted an SRK. It must
// not matter whether the caller recorded the SRK before or after that change.
func TestUnsealFallsBackToTransientSRK(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	t.Run("another root was persisted", func(t *testing.T) {
		sim := tpmsim.Start(t)
		blob, policy, _ := sealToPCR7(t, sim)
		if _, err := sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm2.ECCSRKTemplate); err != nil {
			t.Fatal(err)
		}
		checkUnsealFollowsPolicy(t, sim, nil, blob, policy)
	})
	t.Run("the root was evicted", func(t *testing.T) {
		sim := tpmsim.Start(t)
		persistSRK(t, sim)
		blob, policy, known := sealToPCR7(t, sim)
		if err := sim.Evict(tpm.SRKHandle); err != nil {
			t.Fatal(err)
		}
		checkUnsealFollowsPolicy(t, sim, known, blob, policy)
	})
}

// sealToPCR7 seals testSecret to the current value of PCR 7.
func sealToPCR7(t *testing.T, sim *tpmsim.TPM) (tpm.Blob, tpm.SealPolicy, *tpm.StorageRoot) {
	t.Helper()
	policy := currentPolicy(t, sim, 7)
	conn, _ := openTPM(t, sim)
	storage := openStorage(t, conn, nil)
	blob, err := storage.Seal(t.Context(), testSecret, policy)
	known := storage.Root()
	if err := errors.Join(err, conn.Close()); err != nil {
		t.Fatal(err)
	}
	return blob, policy, known
}

// checkUnsealFollowsPolicy checks that blob unseals now, and no longer unseals after PCR 7 is
// extended.
func checkUnsealFollowsPolicy(t *testing.T, sim *tpmsim.TPM, known *tpm.StorageRoot, blob tpm.Blob, policy tpm.SealPolicy) {
	t.Helper()
	conn, _ := openTPM(t, sim)
	if got, err := openStorage(t, conn, known).Unseal(t.Context(), blob, policy); err != nil || !bytes.Equal(got, testSecret) {
		t.Errorf("%v", err)
	}
	must.OK(t, conn.Close())
	must.OK(t, sim.Extend(7, tpm2.TPMAlgSHA256, eventDigest))
	conn, _ = openTPM(t, sim)
	if _, err := openStorage(t, conn, known).Unseal(t.Context(), blob, policy); !errors.Is(err, tpm.ErrPCRMismatch) {
		t.Errorf("in another state: %v", err)
	}
}
