// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

func readCondition(t *testing.T, sim *tpmsim.TPM) *tpm.Condition {
	t.Helper()
	conn, _ := openTPM(t, sim)
	condition, err := conn.Condition(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	return condition
}

// TestCondition checks that Condition reflects occupied slots, a lockout and an owner password.
func TestCondition(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	before := readCondition(t, sim)
	if before.LockedOut || before.FailedTries != 0 || before.MaxTries == 0 || before.Recovery == 0 || before.OwnerAuth || before.EndorsementAuth ||
		before.FreeObjects == 0 || before.FreeSessions == 0 || before.FreePersistent == 0 || !slices.Contains(before.Banks, "sha256") {
		t.Fatalf("a new TPM: %+v", before)
	}
	handles, err := sim.Occupy(int(before.FreeObjects))
	if err != nil {
		t.Fatal(err)
	}
	if slotsFull := readCondition(t, sim); slotsFull.FreeObjects != 0 {
		t.Errorf("full: %+v", slotsFull)
	}
	if err := sim.Flush(handles...); err != nil {
		t.Fatal(err)
	}
	if err := sim.LockOut(); err != nil {
		t.Fatal(err)
	}
	if locked := readCondition(t, sim); !locked.LockedOut || locked.FailedTries < locked.MaxTries {
		t.Errorf("locked out: %+v", locked)
	}
	if err := sim.SetAuth(tpm2.TPMRHOwner, "secret"); err != nil {
		t.Fatal(err)
	}
	if withOwnerPassword := readCondition(t, sim); !withOwnerPassword.OwnerAuth || withOwnerPassword.EndorsementAuth {
		t.Errorf("owned: %+v", withOwnerPassword)
	}
}

func TestReadPublic(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	conn, _ := openTPM(t, sim)
	if public, err := conn.ReadPublic(t.Context(), tpm.SRKHandle); err != nil || public != nil {
		t.Errorf("an empty handle: %x, %v", public, err)
	}
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	want, err := sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm.SRKTemplate())
	if err != nil {
		t.Fatal(err)
	}
	conn, _ = openTPM(t, sim)
	if public, err := conn.ReadPublic(t.Context(), tpm.SRKHandle); err != nil || !bytes.Equal(public, want) {
		t.Errorf("%x, %v", public, err)
	}
}
