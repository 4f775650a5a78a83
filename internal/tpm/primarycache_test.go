// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// TestCachedPrimaryIsCreatedOnce checks that a cached key is created once per connection, and again
// after a TPM Reset has invalidated its saved context.
func TestCachedPrimaryIsCreatedOnce(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	reset := false
	sim := tpmsim.Start(t)
	device := sim.Interpose(t, func(command []byte) []byte {
		if reset && tpm.CommandName(command) == "ContextLoad" {
			return tpmsim.Refusal(uint32(tpm2.TPMRCIntegrity))
		}
		return nil
	})
	conn, commands := openTPM(t, sim, func(c *tpm.Config) { c.Device = device })
	primary := tpm.Primary{Template: tpm2.ECCEKTemplate, Cache: true, Validate: func([]byte) error { return nil }}
	for _, step := range []struct {
		reset   bool
		creates int
	}{{creates: 1}, {}, {reset: true, creates: 1}, {}} {
		reset = step.reset
		commands.Reset()
		err := conn.WithPrimary(t.Context(), primary, func(tpm.Key) error { return nil })
		if creates := commands.Counts()["CreatePrimary"]; err != nil || creates != step.creates {
			t.Errorf("%+v: made %d times, %v", step, creates, err)
		}
	}
}
