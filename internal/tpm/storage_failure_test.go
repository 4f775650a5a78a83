// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// A dictionary-attack lockout caused by another program must not affect resident keys or sealed
// secrets.
func TestStorageWorksDuringLockout(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, prepare := range srkSetups {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			prepare(t, sim)
			current := currentPolicy(t, sim, 7)
			if err := sim.LockOut(); err != nil {
				t.Fatal(err)
			}
			conn, _ := openTPM(t, sim)
			storage := openStorage(t, conn, nil)
			createAndCheckKey(t, storage)
			sealAndCheckSecret(t, storage)
			blob, err := storage.Seal(t.Context(), testSecret, current)
			if err != nil {
				t.Fatal(err)
			}
			if got, err := storage.Unseal(t.Context(), blob, current); err != nil || !bytes.Equal(got, testSecret) {
				t.Error(err)
			}
		})
	}
}

// srkSetups holds functions that prepare a TPM to use either a transient or a persistent SRK.
var srkSetups = map[string]func(*testing.T, *tpmsim.TPM){
	"root made for each use": func(*testing.T, *tpmsim.TPM) {}, "persistent root": persistSRK,
}

// TestStorageRetriesPostponedCommands checks that every command is retried after TPM_RC_RETRY, and
// that endless retries result in ErrBusy.
func TestStorageRetriesPostponedCommands(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, times := range map[string]int{"twice": 2, "forever": 1 << 20} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			sim := tpmsim.Start(t)
			persistSRK(t, sim)
			attempts := map[string]int{}
			device := sim.Interpose(t, func(command []byte) []byte {
				name := tpm.CommandName(command)
				attempts[name]++
				if attempts[name] > times || times > 2 && name != "CreateLoaded" {
					return nil
				}
				return tpmsim.Refusal(uint32(tpm2.TPMRCRetry))
			})
			conn, _ := openTPM(t, sim, func(c *tpm.Config) { c.Device = device })
			storage := openStorage(t, conn, nil)
			if times > 2 {
				if _, err := storage.CreateKey(t.Context(), attest.KeyTemplate()); !errors.Is(err, tpm.ErrBusy) {
					t.Errorf("error is %v", err)
				}
				return
			}
			createAndCheckKey(t, storage)
			sealAndCheckSecret(t, storage)
		})
	}
}

// TestFullObjectMemoryReturnsErrBusy checks that operations fail with ErrBusy while other programs
// hold all object slots, and succeed once two slots are free.
func TestFullObjectMemoryReturnsErrBusy(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, prepare := range srkSetups {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			prepare(t, sim)
			conn, _ := openTPM(t, sim)
			storage := openStorage(t, conn, nil)
			sealAndCheckSecret(t, storage)
			root := storage.Root().Public
			if err := conn.Close(); err != nil {
				t.Fatal(err)
			}
			occupied, err := sim.Occupy(3)
			if err != nil {
				t.Fatal(err)
			}
			conn, _ = openTPM(t, sim)
			if _, err = conn.Storage(t.Context(), nil); !errors.Is(err, tpm.ErrBusy) {
				t.Errorf("find: %v", err)
			}
			for _, parent := range []tpm2.TPMHandle{tpm.SRKHandle, tpm2.TPMRHOwner} {
				storage := openStorage(t, conn, &tpm.StorageRoot{Parent: parent, Public: root})
				_, createErr := storage.CreateKey(t.Context(), attest.KeyTemplate())
				_, sealErr := storage.Seal(t.Context(), testSecret, tpm.SealPolicy{})
				for _, err := range []error{createErr, sealErr} {
					if !errors.Is(err, tpm.ErrBusy) || errors.Is(err, tpm.ErrWrongSRK) {
						t.Errorf("error is %v", err)
					}
				}
			}
			if err := conn.Close(); err != nil {
				t.Error(err)
			}
			if err := sim.Flush(occupied[:2]...); err != nil {
				t.Fatal(err)
			}
			conn, _ = openTPM(t, sim)
			storage = openStorage(t, conn, nil)
			sealAndCheckSecret(t, storage)
			createAndCheckKey(t, storage)
			must.OK(t, storage.Close(t.Context()))
			must.OK(t, conn.Close())
			must.OK(t, sim.Flush(occupied[2]))
		})
	}
}

// A persistent SRK needs no owner password, but creating a transient SRK does. If no password is
// configured, the SRK is created in the endorsement hierarchy. A wrong password is an error.
func TestStorageWithOwnerPassword(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, tc := range map[string]struct {
		persistent bool
		password   string
		wantParent tpm2.TPMHandle // 0 if ErrAuth is expected
	}{
		"persistent root": {true, "", tpm.SRKHandle},
		"given":           {false, "owner", tpm2.TPMRHOwner},
		"not given":       {false, "", tpm2.TPMRHEndorsement},
		"another":         {false, "oner", 0},
	} {
		t.Run(name, func(t *testing.T) {
			sim := tpmsim.Start(t)
			if tc.persistent {
				persistSRK(t, sim)
			}
			if err := sim.SetAuth(tpm2.TPMRHOwner, "owner"); err != nil {
				t.Fatal(err)
			}
			conn, _ := openTPM(t, sim, func(c *tpm.Config) {
				if tc.password != "" {
					c.OwnerAuth = newAuthValue(t, tc.password)
				}
			})
			storage := openStorage(t, conn, nil)
			if tc.wantParent != 0 {
				createAndCheckKey(t, storage)
				sealAndCheckSecret(t, storage)
				if root := storage.Root(); root.Parent != tc.wantParent {
					t.Errorf("parent 0x%08x", uint32(root.Parent))
				}
				sealAndCheckSecret(t, openStorage(t, conn, storage.Root()))
				return
			}
			_, createErr := storage.CreateKey(t.Context(), attest.KeyTemplate())
			_, sealErr := storage.Seal(t.Context(), testSecret, tpm.SealPolicy{})
			for _, err := range []error{createErr, sealErr} {
				if !errors.Is(err, tpm.ErrAuth) || errors.Is(err, tpm.ErrWrongSRK) || !strings.Contains(err.Error(), "the owner hierarchy") {
					t.Errorf("error is %v", err)
				}
			}
		})
	}
}

func TestPasswordProtectedSRKFallsBackToTransient(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	created, err := tpm2.CreatePrimary{
		PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(tpm.SRKTemplate()),
		InSensitive: tpm2.TPM2BSensitiveCreate{Sensitive: &tpm2.TPMSSensitiveCreate{UserAuth: tpm2.TPM2BAuth{Buffer: []byte("password")}}},
	}.Execute(sim)
	if err != nil {
		t.Fatal(err)
	}
	_, err = tpm2.EvictControl{
		Auth: tpm2.TPMRHOwner, ObjectHandle: &tpm2.NamedHandle{Handle: created.ObjectHandle, Name: created.Name}, PersistentHandle: tpm.SRKHandle,
	}.Execute(sim)
	must.OK(t, err)
	must.OK(t, sim.Flush(created.ObjectHandle))
	conn, _ := openTPM(t, sim)
	storage := openStorage(t, conn, nil)
	err = conn.WithPrimary(t.Context(), akPrimary(), func(ak tpm.Key) error {
		_, _, err := storage.CertifyRoot(t.Context(), ak, []byte("nonce"))
		return err
	})
	if err != nil || storage.Parent() != tpm2.TPMRHOwner {
		t.Errorf("parent 0x%08x (%v)", uint32(storage.Parent()), err)
	}
	createAndCheckKey(t, storage)
	sealAndCheckSecret(t, storage)
}

// TestInterposerCannotReadSecrets redirects all commands to a second TPM with its own SRK. Every
// operation must fail, and the secret must not appear in the traffic.
func TestInterposerCannotReadSecrets(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	for name, prepare := range srkSetups {
		t.Run(name, func(t *testing.T) {
			devices := tpmsim.StartN(t, 2)
			for _, sim := range devices {
				prepare(t, sim)
			}
			conn, _ := openTPM(t, devices[0])
			storage := openStorage(t, conn, nil)
			key := createAndCheckKey(t, storage)
			sealed := sealAndCheckSecret(t, storage)
			root := storage.Root()
			if err := conn.Close(); err != nil {
				t.Fatal(err)
			}
			var traffic bytes.Buffer
			device := devices[0].Interpose(t, func(command []byte) []byte {
				response, err := devices[1].Send(command)
				if err != nil {
					t.Error(err)
				}
				traffic.Write(slices.Concat(command, response))
				return response
			})
			conn, _ = openTPM(t, devices[0], func(c *tpm.Config) { c.Device = device })
			storage = openStorage(t, conn, root)
			if _, err := storage.Seal(t.Context(), testSecret, tpm.SealPolicy{}); !errors.Is(err, tpm.ErrWrongSRK) {
				t.Errorf("seal: %v", err)
			}
			checkAllFailWithErrStorage(t, storage, key, sealed)
			if bytes.Contains(traffic.Bytes(), testSecret) {
				t.Error("the secret was shown")
			}
		})
	}
}

// An interposer can return its own public key for the SRK, but it cannot make the real AK certify
// that key.
func TestCertifyRootRejectsSubstitutedSRK(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	devices := tpmsim.StartN(t, 2)
	for _, sim := range devices {
		persistSRK(t, sim)
	}
	device := devices[0].Interpose(t, func(command []byte) []byte {
		if tpm.CommandName(command) != "ReadPublic" {
			return nil
		}
		response, err := devices[1].Send(command)
		if err != nil {
			t.Error(err)
		}
		return response
	})
	conn, _ := openTPM(t, devices[0], func(c *tpm.Config) { c.Device = device })
	storage := openStorage(t, conn, nil)
	primary := akPrimary()
	primary.Handle = 0
	err := conn.WithPrimary(t.Context(), primary, func(ak tpm.Key) error {
		_, _, err := storage.CertifyRoot(t.Context(), ak, []byte("nonce"))
		return err
	})
	if err == nil || !strings.Contains(err.Error(), "for another key") {
		t.Errorf("error is %v", err)
	}
}

// storageOperations returns named sequences of Storage operations. Those that seal secrets use the
// given policy.
func storageOperations(current tpm.SealPolicy) map[string]func(context.Context, *tpm.TPM, *tpm.Storage) error {
	return map[string]func(context.Context, *tpm.TPM, *tpm.Storage) error{
		"keys": func(ctx context.Context, _ *tpm.TPM, storage *tpm.Storage) error {
			first, err := storage.CreateKey(ctx, attest.KeyTemplate())
			if err != nil {
				return err
			}
			if _, err := storage.CreateKey(ctx, attest.KeyTemplate()); err != nil {
				return err
			}
			_, _, err = storage.Sign(ctx, first, make([]byte, 32))
			return err
		},
		"certification": func(ctx context.Context, conn *tpm.TPM, storage *tpm.Storage) error {
			blob, err := storage.CreateKey(ctx, attest.KeyTemplate())
			if err != nil {
				return err
			}
			return conn.WithPrimary(ctx, akPrimary(), func(ak tpm.Key) error {
				if _, _, err := storage.Certify(ctx, ak, blob, nil); err != nil {
					return err
				}
				_, _, err := storage.CertifyRoot(ctx, ak, nil)
				return err
			})
		},
		"secrets": func(ctx context.Context, _ *tpm.TPM, storage *tpm.Storage) error {
			for _, policy := range []tpm.SealPolicy{{}, current, withExtraStates(current, 2)} {
				blob, err := storage.Seal(ctx, testSecret, policy)
				if err != nil {
					return err
				}
				if _, err = storage.Unseal(ctx, blob, policy); err != nil {
					return err
				}
			}
			return nil
		},
		"batch": func(ctx context.Context, _ *tpm.TPM, storage *tpm.Storage) error {
			storage.BeginBatch()
			blobs, err := sealTwoSecrets(ctx, storage, current)
			if err != nil {
				return err
			}
			for _, blob := range blobs {
				if _, err := storage.Unseal(ctx, blob, current); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

// TestInterruptedOperationLeaksNoHandles cancels the context or injects a failure at each command
// in turn. Nothing may stay loaded, even before the connection is closed.
func TestInterruptedOperationLeaksNoHandles(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	if err := sim.SetAuth(tpm2.TPMRHOwner, "owner"); err != nil {
		t.Fatal(err)
	}
	current := currentPolicy(t, sim, 7)
	for name, operation := range storageOperations(current) {
		for _, fault := range []string{"context ends", "command fails"} {
			t.Run(name+", "+fault, func(t *testing.T) {
				for n := 1; ; n++ {
					if sent := runWithFault(t, sim, fault, n, operation); sent < n {
						if n < 5 {
							t.Errorf("only %d commands", sent)
						}
						return
					}
				}
			})
		}
	}
}

// runWithFault runs operation, injects a fault at its nth TPM command, and returns the number of
// commands sent. TPM2_FlushContext commands are not counted and get no fault.
func runWithFault(t *testing.T, sim *tpmsim.TPM, fault string, n int, operation func(context.Context, *tpm.TPM, *tpm.Storage) error) (commandCount int) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	device := sim.Interpose(t, func(command []byte) []byte {
		if tpm.CommandName(command) == "FlushContext" {
			return nil
		}
		commandCount++
		switch {
		case commandCount == n && fault == "context ends":
			cancel()
		case commandCount == n:
			return tpmsim.Refusal(uint32(tpm2.TPMRCFailure))
		}
		return nil
	})
	conn, err := tpm.Open(t.Context(), tpm.Config{Device: device, OwnerAuth: newAuthValue(t, "owner")})
	if err != nil {
		t.Fatal(err)
	}
	storage, err := conn.Storage(ctx, nil)
	if err == nil {
		err = operation(ctx, conn, storage)
		if closeErr := storage.Close(ctx); closeErr != nil {
			t.Error(closeErr)
		}
	}
	if commandCount > n && err == nil || commandCount < n && err != nil {
		t.Errorf("disturbed at command %d of %d: %v", n, commandCount, err)
	}
	if leaked, err := sim.Leaks(); err != nil || len(leaked) != 0 {
		t.Fatalf("disturbed at command %d: %x left (%v)", n, leaked, err)
	}
	if err := conn.Close(); err != nil {
		t.Error(err)
	}
	return commandCount
}
