// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"crypto/x509"
	"slices"
	"testing"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// With default settings, keys are sealed to PCR 7 and the TPM has no persistent
// storage root key. The commands are counted at the TPM's socket.
func TestTPMCommandsWithDefaultSettings(t *testing.T) {
	f := newKeyFixture(t)
	counter := tpmsim.NewCounter(nil)
	f.tpm.Device = f.sim.Interpose(t, func(command []byte) []byte {
		counter.Count(tpm.CommandName(command))
		return nil
	})
	must.Get(f.obtainKeys(t, newOrders(issuer.ModeSealed), nil))(t) // the first run records the AK and the SRK
	for _, tc := range []struct{ keys, renewal, unsealing int }{{1, 7, 8}, {4, 11, 20}} {
		orders := newOrders(slices.Repeat([]issuer.Mode{issuer.ModeSealed}, tc.keys)...)
		counter.Reset()
		must.Get(f.obtainKeys(t, orders, nil))(t)
		if got := counter.Total(); got != tc.renewal {
			t.Errorf("renewing %d keys took %d commands, want %d: %v", tc.keys, got, tc.renewal, counter.Counts())
		}
		counter.Reset()
		unsealOrders(t, f, orders)
		if got := counter.Total(); got != tc.unsealing {
			t.Errorf("unsealing %d keys took %d commands, want %d: %v", tc.keys, got, tc.unsealing, counter.Counts())
		}
	}
}

// unsealOrders unseals the keys of orders with the same function that Agent.Unseal uses.
func unsealOrders(t *testing.T, f *keyFixture, orders []*order) {
	t.Helper()
	err := f.tpm.withProver(t.Context(), func(prover *host.Prover) error {
		for _, o := range orders {
			got, err := newKeyUnsealer(prover)(t.Context(), o.sealedKey, &x509.Certificate{RawSubjectPublicKeyInfo: o.key.SPKI()})
			if err != nil {
				return err
			}
			want, err := o.key.PEM()
			if err != nil {
				return err
			}
			if !bytes.Equal(got, want.Reveal()) {
				t.Error("the unsealed key differs from the sealed key")
			}
		}
		return nil
	})
	must.OK(t, err)
}
