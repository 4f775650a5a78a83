// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// Creating an RSA EK can take two minutes, but a challenge expires after one minute. The EK is
// therefore created before the challenge is requested, and reused for later challenges.
func TestEKIsCreatedBeforeChallenge(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	if err := h.sim.Evict(0x81010001); err != nil {
		t.Fatal(err)
	}
	h.withProver(t, func(prover *host.Prover) {
		for _, attempt := range []string{"first", "second"} {
			s := newFakeServer(attest.KindActivate)
			request, err := prover.Request(t.Context(), "keylime")
			if err != nil {
				t.Fatal(err)
			}
			challenge := s.challenge(t, request)
			h.commands.Reset()
			proof, err := prover.Login(t.Context(), host.Claim{Role: "keylime", Audience: audience}, challenge)
			if err != nil {
				t.Fatal(err)
			}
			if counts := h.commands.Counts(); counts["CreatePrimary"] != 0 {
				t.Errorf("%s login: a key was created after the challenge: %v", attempt, counts)
			}
			if err := proof.Check(); err != nil {
				t.Error(err)
			}
		}
	})
}
