// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/sha256"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// openStorage returns the TPM's Storage, and closes it when the test ends.
func openStorage(t *testing.T, conn *tpm.TPM, known *tpm.StorageRoot) *tpm.Storage {
	t.Helper()
	storage, err := conn.Storage(t.Context(), known)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := storage.Close(t.Context()); err != nil && t.Context().Err() == nil {
			t.Error(err)
		}
	})
	return storage
}

// persistSRK makes the standard SRK persistent in sim.
func persistSRK(t *testing.T, sim *tpmsim.TPM) {
	t.Helper()
	if _, err := sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm.SRKTemplate()); err != nil {
		t.Fatal(err)
	}
}

// createAndCheckKey creates a key, and checks that it produces a valid signature.
func createAndCheckKey(t *testing.T, storage *tpm.Storage) tpm.Blob {
	t.Helper()
	blob, err := storage.CreateKey(t.Context(), attest.KeyTemplate())
	if err != nil {
		t.Fatal(err)
	}
	checkSignature(t, storage, blob)
	return blob
}

func checkSignature(t *testing.T, storage *tpm.Storage, blob tpm.Blob) {
	t.Helper()
	area, err := tpm2.Unmarshal[tpm2.TPMTPublic](blob.Public)
	if err != nil {
		t.Fatal(err)
	}
	public, err := tpm2.Pub(*area)
	if err != nil {
		t.Fatal(err)
	}
	digest := sha256.Sum256([]byte("request"))
	r, s, err := storage.Sign(t.Context(), blob, digest[:])
	if err != nil {
		t.Fatal(err)
	}
	if !ecdsa.Verify(public.(*ecdsa.PublicKey), digest[:], r, s) {
		t.Error("the signature does not verify")
	}
}

// sealAndCheckSecret seals a secret without a policy, and checks that it can be unsealed. The
// secret has the size of a P-256 key.
func sealAndCheckSecret(t *testing.T, storage *tpm.Storage) tpm.Blob {
	t.Helper()
	secret := bytes.Repeat([]byte{7}, 121)
	blob, err := storage.Seal(t.Context(), secret, tpm.SealPolicy{})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := storage.Unseal(t.Context(), blob, tpm.SealPolicy{}); err != nil || !bytes.Equal(got, secret) {
		t.Fatalf("unsealed %d bytes (%v)", len(got), err)
	}
	return blob
}

// wantCommandCounts checks the commands that were sent since the counter was last reset, and resets
// it.
func wantCommandCounts(t *testing.T, counter *tpmsim.Counter, description string, want map[string]int) {
	t.Helper()
	if diff := cmp.Diff(want, counter.Counts()); diff != "" {
		t.Errorf("%s cost other commands than it should (-want +got):\n%s", description, diff)
	}
	counter.Reset()
}

// TestKeyOperationCommandCounts checks the commands that key operations send with a recorded
// persistent SRK.
func TestKeyOperationCommandCounts(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	persistSRK(t, sim)
	conn, counter := openTPM(t, sim)
	root := openStorage(t, conn, nil).Root()
	if root.Parent != tpm.SRKHandle {
		t.Errorf("parent 0x%08x", uint32(root.Parent))
	}
	wantCommandCounts(t, counter, "finding the root", map[string]int{"ReadPublic": 1})
	storage := openStorage(t, conn, root)
	first := createAndCheckKey(t, storage)
	wantCommandCounts(t, counter, "a key", map[string]int{"CreateLoaded": 1, "Sign": 1})
	second := createAndCheckKey(t, storage)
	wantCommandCounts(t, counter, "the next key", map[string]int{"FlushContext": 1, "CreateLoaded": 1, "Sign": 1})
	checkSignature(t, storage, second)
	wantCommandCounts(t, counter, "the same key", map[string]int{"Sign": 1})
	checkSignature(t, storage, first)
	wantCommandCounts(t, counter, "another key", map[string]int{"FlushContext": 1, "Load": 1, "Sign": 1})
	if err := storage.Close(t.Context()); err != nil {
		t.Error(err)
	}
	wantCommandCounts(t, counter, "the end", map[string]int{"FlushContext": 1})
}

func TestCertifyLoadedKey(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	conn, counter := openTPM(t, tpmsim.Start(t))
	storage := openStorage(t, conn, nil)
	blob := createAndCheckKey(t, storage)
	err := conn.WithPrimary(t.Context(), akPrimary(), func(ak tpm.Key) error {
		counter.Reset()
		info, signature, err := storage.Certify(t.Context(), ak, blob, []byte("challenge"))
		if err == nil && (!bytes.Contains(info, []byte("challenge")) || len(signature) == 0) {
			t.Error("certified something else")
		}
		wantCommandCounts(t, counter, "certifying a key that is loaded", map[string]int{"Certify": 1})
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// TPMs older than revision 1.38 lack TPM2_CreateLoaded, and need TPM2_Create and TPM2_Load instead.
func TestCreateKeyFallsBackWithoutCreateLoaded(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	device := sim.Interpose(t, func(command []byte) []byte {
		if tpm.CommandName(command) == "CreateLoaded" {
			return tpmsim.Refusal(0xB0143) // TPM_RC_COMMAND_CODE, as /dev/tpmrm0 sends it
		}
		return nil
	})
	for name, prepare := range map[string]func(*testing.T, *tpmsim.TPM){"root made for each use": func(*testing.T, *tpmsim.TPM) {}, "persistent root": persistSRK} {
		t.Run(name, func(t *testing.T) {
			prepare(t, sim)
			conn, counter := openTPM(t, sim, func(c *tpm.Config) { c.Device = device })
			createAndCheckKey(t, openStorage(t, conn, nil))
			if counts := counter.Counts(); counts["CreateLoaded"] != 1 || counts["Create"] != 1 || counts["Load"] != 1 {
				t.Errorf("sent %v", counts)
			}
		})
	}
}

// TestForeignKeyAtSRKHandleIsPreserved checks that a nonstandard key at the SRK handle stays there,
// and that a transient SRK is used instead.
func TestForeignKeyAtSRKHandleIsPreserved(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	signingTemplate := attest.KeyTemplate()
	daProtectedTemplate := tpm2.ECCSRKTemplate
	daProtectedTemplate.ObjectAttributes.NoDA = false
	for name, tc := range map[string]struct {
		hierarchy tpm2.TPMHandle
		template  tpm2.TPMTPublic
		parent    tpm2.TPMHandle
	}{
		"standard":                    {tpm2.TPMRHOwner, tpm2.ECCSRKTemplate, tpm.SRKHandle},
		"RSA":                         {tpm2.TPMRHOwner, tpm2.RSASRKTemplate, tpm2.TPMRHOwner},
		"under DA protection":         {tpm2.TPMRHOwner, daProtectedTemplate, tpm2.TPMRHOwner},
		"a signing key":               {tpm2.TPMRHOwner, signingTemplate, tpm2.TPMRHOwner},
		"of the endorsement's branch": {tpm2.TPMRHEndorsement, tpm2.ECCSRKTemplate, tpm2.TPMRHOwner},
	} {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			before, err := sim.Persist(tc.hierarchy, tpm.SRKHandle, tc.template)
			if err != nil {
				t.Fatal(err)
			}
			conn, _ := openTPM(t, sim)
			storage := openStorage(t, conn, nil)
			createAndCheckKey(t, storage)
			sealAndCheckSecret(t, storage)
			if storage.Parent() != tc.parent || storage.Root().Parent != tc.parent {
				t.Errorf("parent 0x%08x, want 0x%08x", uint32(storage.Parent()), uint32(tc.parent))
			}
			if err := conn.Close(); err != nil {
				t.Error(err)
			}
			after, err := tpm2.ReadPublic{ObjectHandle: tpm.SRKHandle}.Execute(sim)
			if err != nil || !bytes.Equal(after.OutPublic.Bytes(), before) {
				t.Errorf("the key at the handle is gone (%v)", err)
			}
		})
	}
}

// The transient and persistent SRK are the same key, so blobs that were created under the transient
// SRK must load under the persistent SRK.
func TestBlobsLoadAfterSRKIsPersisted(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	conn, _ := openTPM(t, sim)
	storage := openStorage(t, conn, nil)
	key := createAndCheckKey(t, storage)
	secret := sealAndCheckSecret(t, storage)
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	persistSRK(t, sim)
	conn, _ = openTPM(t, sim)
	storage = openStorage(t, conn, nil)
	if storage.Parent() != tpm.SRKHandle {
		t.Errorf("parent 0x%08x", uint32(storage.Parent()))
	}
	checkSignature(t, storage, key)
	if _, err := storage.Unseal(t.Context(), secret, tpm.SealPolicy{}); err != nil {
		t.Error(err)
	}
}

// TestChangedSRKReturnsErrStorage checks that sealing, unsealing and signing all fail, whichever
// key has replaced the recorded SRK.
func TestChangedSRKReturnsErrStorage(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	signingTemplate := attest.KeyTemplate()
	replace := func(template tpm2.TPMTPublic) func(*testing.T, *tpmsim.TPM) {
		return func(t *testing.T, sim *tpmsim.TPM) {
			t.Helper()
			if err := sim.Clear(); err != nil {
				t.Fatal(err)
			}
			if _, err := sim.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, template); err != nil {
				t.Fatal(err)
			}
		}
	}
	for name, change := range map[string]func(*testing.T, *tpmsim.TPM){
		"cleared": func(t *testing.T, sim *tpmsim.TPM) {
			t.Helper()
			if err := sim.Clear(); err != nil {
				t.Fatal(err)
			}
		},
		"another owner's": replace(tpm2.ECCSRKTemplate), "RSA": replace(tpm2.RSASRKTemplate),
		"a signing key": replace(signingTemplate), "an RSA endorsement key": replace(tpm2.RSAEKTemplate),
	} {
		for _, persistent := range []bool{true, false} {
			t.Run(name, func(t *testing.T) {
				sim := tpmsim.Start(t)
				if persistent {
					persistSRK(t, sim)
				}
				conn, _ := openTPM(t, sim)
				storage := openStorage(t, conn, nil)
				key := createAndCheckKey(t, storage)
				secret := sealAndCheckSecret(t, storage)
				root := storage.Root()
				if err := conn.Close(); err != nil {
					t.Fatal(err)
				}
				change(t, sim)
				conn, _ = openTPM(t, sim)
				checkAllFailWithErrStorage(t, openStorage(t, conn, root), key, secret)
			})
		}
	}
}

func checkAllFailWithErrStorage(t *testing.T, storage *tpm.Storage, key, secret tpm.Blob) {
	t.Helper()
	digest := make([]byte, 32)
	if _, err := storage.Seal(t.Context(), []byte("secret"), tpm.SealPolicy{}); !errors.Is(err, tpm.ErrWrongSRK) {
		t.Errorf("seal: %v", err)
	}
	if _, err := storage.Unseal(t.Context(), secret, tpm.SealPolicy{}); !errors.Is(err, tpm.ErrWrongSRK) {
		t.Errorf("unseal: %v", err)
	}
	if _, _, err := storage.Sign(t.Context(), key, digest); !errors.Is(err, tpm.ErrWrongSRK) {
		t.Errorf("sign: %v", err)
	}
}

func TestStorageRejectsNonstandardRecordedSRK(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	conn, counter := openTPM(t, tpmsim.Start(t))
	template := tpm2.RSASRKTemplate
	for _, public := range [][]byte{nil, {1, 2}, tpm2.Marshal(&template)} {
		if _, err := conn.Storage(t.Context(), &tpm.StorageRoot{Parent: tpm.SRKHandle, Public: public}); err == nil {
			t.Errorf("accepted: %x", public)
		}
	}
	if counter.Total() != 0 {
		t.Errorf("sent %v", counter.Counts())
	}
}
