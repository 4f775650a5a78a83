// SPDX-License-Identifier: Apache-2.0

// Package testtpm creates TPM-resident keys in a software TPM and signs with them. Start with
// [Start]. The package never opens the test machine's own TPM.
package testtpm

import (
	"context"
	"crypto"
	"errors"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// A TPM is a software TPM that is opened and closed for each operation, in the same way that
// omen-agent uses a real TPM.
type TPM struct {
	test *testing.T
	sim  *tpmsim.TPM
	// SignCount is the number of calls to Sign.
	SignCount int
}

// Start starts a software TPM that runs until the test ends.
func Start(t *testing.T) *TPM {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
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

// NewKey creates a TPM-resident key and returns the content of its key file.
func (t *TPM) NewKey() (keyPEM []byte) {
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

// Sign signs a SHA-256 digest. key is the content of a key file from [TPM.NewKey].
func (t *TPM) Sign(ctx context.Context, key, digest []byte) (signature []byte, err error) {
	t.SignCount++
	err = t.withStorage(ctx, func(storage *tpm.Storage) error {
		signer, err := issuer.NewSigners(storage).Open(ctx, key)
		if err == nil {
			signature, err = signer.Sign(nil, digest, crypto.SHA256)
		}
		return err
	})
	return signature, err
}

// Device returns the address of the TPM, for [tpm.Config].
func (t *TPM) Device() string { return t.sim.Device() }
