// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
)

// TestKeylimeScenario runs the steps of scenarios.ManualSteps that follow the setup of the shared
// environment.
func TestKeylimeScenario(t *testing.T) {
	ctx, env := sharedEnv(t)
	t.Cleanup(func() { must.OK(t, env.Auth.TPM.Reboot()) }) // the last step changes a PCR
	for _, step := range scenarios.ManualSteps()[len(setupSteps()):] {
		runStep(ctx, t, env.Env, step)
	}
	for _, h := range env.Network.Hosts() {
		if leftover, err := h.TPM.Leaks(); err != nil || len(leftover) > 0 {
			t.Errorf("%s: leaked TPM handles: %v, %v", h.Name, leftover, err)
		}
	}
}
