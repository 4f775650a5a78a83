// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"errors"
	"os"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/tpmsim"
)

// TestLookOnlyPersistsNothing checks that a login with LookOnly writes no record and does not
// persist the AK.
func TestLookOnlyPersistsNothing(t *testing.T) {
	h := newTestHost(t, tpmsim.Start(t))
	h.config.LookOnly = true
	server := newFakeServer(attest.KindActivate)
	var proof *attest.LoginRequest
	h.withProver(t, func(prover *host.Prover) {
		_, storageErr := prover.Storage(t.Context())
		var err error
		if proof, err = runLogin(t.Context(), t, prover, server); errors.Join(err, storageErr) != nil {
			t.Fatal(err, storageErr)
		}
		if err := prover.Accepted(); err != nil {
			t.Error(err)
		}
	})
	server.verifyQuote(t, h.sim, proof)
	if _, err := os.Stat(h.config.StateDir); !os.IsNotExist(err) {
		t.Errorf("a record is kept: %v", err)
	}
	if _, err := (tpm2.ReadPublic{ObjectHandle: attest.AKHandle}).Execute(h.sim); err == nil {
		t.Error("the attestation key is kept in the TPM")
	}
}
