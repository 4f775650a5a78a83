// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// TestUnsealRequiresValidSRKRecord checks that unsealing with a corrupt SRK record fails without
// any TPM command. It also checks that DiscardRecordedSRK leaves the file unchanged if no login
// follows.
func TestUnsealRequiresValidSRKRecord(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	blob := h.seal(t)
	path := filepath.Join(h.config.StateDir, host.RootRecordName)
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
		t.Errorf("mode %v (%v)", info.Mode(), err)
	}
	h.withProver(t, func(prover *host.Prover) {
		if err := prover.DiscardRecordedSRK(t.Context()); err != nil {
			t.Error(err)
		}
		if _, err := prover.Storage(t.Context()); err != nil {
			t.Error(err)
		}
	})
	if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, good) {
		t.Errorf("a renewal that did not get in changed the record (%v)", err)
	}
	for name, data := range map[string][]byte{
		"empty": {}, "cut": good[:len(good)-1], "longer": append(bytes.Clone(good), 0), "of another parent": append([]byte{0x81, 0, 0, 2}, good[4:]...),
		"of another template": append(bytes.Clone(good[:38]), bytes.Repeat([]byte{1}, len(good)-38)...),
	} {
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := h.unseal(t, blob); !errors.Is(err, host.ErrNoRecord) || h.commands.Total() != 0 {
			t.Errorf("%s: %v after %v", name, err, h.commands.Counts())
		}
	}
	h.mustRenewResidentKey(t, attest.KindKnown)
	if err := h.unseal(t, blob); err != nil {
		t.Errorf("after the next renewal: %v", err)
	}
}

// A renewal must not trust an SRK record that was certified by a different AK.
func TestSRKIsRecertifiedAfterAKChange(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	persistSRK(t, h.sim)
	h.mustRenewResidentKey(t, attest.KindKnown)
	path := filepath.Join(h.config.StateDir, host.RootRecordName)
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	corrupt := bytes.Clone(good)
	corrupt[10] ^= 1
	if err := os.WriteFile(path, corrupt, 0o600); err != nil {
		t.Fatal(err)
	}
	h.mustRenewResidentKey(t, attest.KindKnown)
	if h.commands.Counts()["Certify"] != 2 { // one TPM2_Certify for the SRK, one for the resident key
		t.Errorf("sent %v", h.commands.Counts())
	}
	if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, good) {
		t.Errorf("the record was not rebuilt (%v)", err)
	}
}

func TestRenewalSwitchesToNewlyPersistedSRK(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	blob := h.seal(t)
	persistSRK(t, h.sim)
	for range 2 {
		h.mustRenewResidentKey(t, attest.KindKnown)
	}
	if h.commands.Total() != 5 {
		t.Errorf("sent %v", h.commands.Counts())
	}
	if err := h.unseal(t, blob); err != nil {
		t.Error(err)
	}
}

// If a key was created under a parent other than the recorded SRK, its key file would name the
// wrong parent. The login detects this when it certifies the key.
func TestLoginDetectsKeyUnderWrongSRK(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	persistSRK(t, h.sim)
	h.mustRenewResidentKey(t, attest.KindKnown)
	if err := h.sim.Evict(tpm.SRKHandle); err != nil {
		t.Fatal(err)
	}
	if _, err := h.sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm2.RSASRKTemplate); err != nil {
		t.Fatal(err)
	}
	h.withProver(t, func(prover *host.Prover) {
		if _, err := h.renewResidentKey(t, prover, attest.KindKnown); !errors.Is(err, host.ErrStorage) {
			t.Errorf("error is %v", err)
		}
		h.renewUnderNewSRK(t, prover)
		storage, err := prover.Storage(t.Context())
		if err != nil || storage.Parent() != tpm2.TPMRHOwner {
			t.Errorf("not the standard key (%v)", err)
		}
	})
}

func TestUnreadableSRKRecord(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	if err := os.MkdirAll(h.config.StateDir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/proc/self/mem", filepath.Join(h.config.StateDir, host.RootRecordName)); err != nil { // reading /proc/self/mem fails with EIO
		t.Fatal(err)
	}
	h.withProver(t, func(prover *host.Prover) {
		if _, err := prover.RecordedStorage(t.Context()); !errors.Is(err, syscall.EIO) {
			t.Errorf("RecordedStorage: %v", err)
		}
		if _, err := prover.Storage(t.Context()); err != nil { // a renewal does not need the SRK record
			t.Errorf("Storage: %v", err)
		}
	})
}
