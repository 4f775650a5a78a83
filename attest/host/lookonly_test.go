// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"os"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// TestLookOnlyPersistsNothing checks that a login with LookOnly writes no record and does not
// persist the AK.
func TestLookOnlyPersistsNothing(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.config.LookOnly = true
	server := newFakeServer(attest.KindActivate)
	var proof *attest.LoginRequest
	h.withProver(t, func(prover *host.Prover) {
		must.Get(prover.Storage(t.Context()))(t)
		proof = must.Get(runLogin(t.Context(), t, prover, server))(t)
		if err := prover.ConfirmLogin(); err != nil {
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
