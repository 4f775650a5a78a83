// SPDX-License-Identifier: Apache-2.0

// Package testtpm gives tests a TPM with keys that stay in it. It is imported by
// tests only and never touches a TPM of the machine.
package testtpm

import (
	"context"
	"crypto"
	"errors"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// TPM is one that is opened for each use, as the agent does.
type TPM struct {
	test *testing.T
	sim  *tpmsim.TPM
	// Signed counts what it signed.
	Signed int
}

// Start starts one.
func Start(t *testing.T) *TPM {
	t.Helper()
	return &TPM{test: t, sim: tpmsim.Start(t)}
}

func (t *TPM) withStorage(ctx context.Context, fn func(storage *tpm.Storage) error) error {
	device, err := tpm.Open(ctx, tpm.Config{Device: t.sim.Device()})
	if err != nil {
		return err
	}
	storage, err := device.Storage(ctx, nil)
	if err != nil {
		return errors.Join(err, device.Close())
	}
	err = fn(storage)
	closeErr := storage.Close(ctx)
	return errors.Join(err, closeErr, device.Close())
}

// Key makes a key and gives its file.
func (t *TPM) Key() (keyPEM []byte) {
	t.test.Helper()
	err := t.withStorage(t.test.Context(), func(storage *tpm.Storage) error {
		key, err := issuer.NewKey(t.test.Context(), issuer.ModeResident, storage)
		if err != nil {
			return err
		}
		private, err := key.PEM()
		keyPEM = private.Reveal()
		return err
	})
	must.OK(t.test, err)
	return keyPEM
}

// Sign signs with the key whose file this is.
func (t *TPM) Sign(ctx context.Context, key, digest []byte) (signature []byte, err error) {
	t.Signed++
	err = t.withStorage(ctx, func(storage *tpm.Storage) error {
		signer, err := issuer.NewSigners(storage).Open(ctx, key)
		if err == nil {
			signature, err = signer.Sign(nil, digest, crypto.SHA256)
		}
		return err
	})
	return signature, err
}
