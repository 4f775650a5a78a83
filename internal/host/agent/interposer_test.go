// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"testing"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// An attacker's device on the TPM bus lets the login pass, and then forwards every command to a
// different TPM.
func TestSealingRejectsTPMSwappedAfterLogin(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	devices := tpmsim.StartN(t, 2)
	f := &keyFixture{sim: devices[0], server: newFakeBao(t)}
	f.loginFixture = newLoginFixture(t, f.server)
	f.config.Seal = config.Seal{Policy: "pcr", Bank: "sha256", PCRs: []int{7}}
	for _, sim := range devices {
		persistSRK(t, sim)
	}
	interposed := false
	f.tpm.Device = devices[0].Interpose(t, func(command []byte) []byte {
		if !interposed {
			return nil
		}
		response, err := devices[1].Send(command)
		if err != nil {
			t.Error(err)
		}
		return response
	})
	must.Get(f.obtainKeys(t, newOrders(issuer.ModeSealed), nil))(t)

	orders := newOrders(issuer.ModeSealed)
	r := f.newRenewalWithOrders(orders...) // uses the TPM record from the first renewal
	err := r.withTPM(t.Context(), r.generateKeys, r.attestAndLogIn("keylime", nil), func(ctx context.Context) error {
		interposed = true
		defer func() { interposed = false }()
		return r.sealKeys(ctx)
	})
	if r.session == nil {
		t.Fatal(err)
	}
	if err == nil || orders[0].sealedKey != nil {
		t.Errorf("a key was sealed to the other TPM: %d bytes, %v", len(orders[0].sealedKey), err)
	}
}
