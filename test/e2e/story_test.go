// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
)

// TestStory is what the story does in the world that the other tests begin with.
func TestStory(t *testing.T) {
	ctx, l := shared(t)
	t.Cleanup(func() { must.OK(t, l.Auth.TPM.Reboot()) }) // the last step leaves it in another state
	for _, step := range scenarios.Steps()[len(prepared()):] {
		play(ctx, t, l.Story, step)
	}
	for _, h := range l.World.Hosts() {
		if left, err := h.TPM.Leaks(); err != nil || len(left) > 0 {
			t.Errorf("%s: left in the TPM: %v, %v", h.Name, left, err)
		}
	}
}
