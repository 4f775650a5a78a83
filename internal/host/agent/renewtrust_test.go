// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/trust"
)

func TestRenewTrustUpdatesOnlyTheTrustStore(t *testing.T) {
	d, h := newDynasty(t)
	reasons := []Reason{{CauseCommand, "trust"}}
	if _, err := h.Renew(t.Context(), reasons); err == nil {
		t.Error("a table that is not configured was accepted")
	}
	command := filepath.Join(h.root(), "usr/sbin/update-ca-certificates")
	place(t, command, "#!/bin/sh\n")
	succeeds(t, os.Chmod(command, 0o755))
	place(t, filepath.Join(h.root(), "usr/local/share/ca-certificates/theirs.crt"), "")
	h.config = h.trusting("trust-any-name")
	h.newRenewal().record(t.Context(), nil, refusal("login", attest.RuleBootPolicy))

	_, err := h.Renew(t.Context(), reasons)
	succeeds(t, err)
	s := h.State()
	if len(s.SystemRoots) != 1 || s.SystemRoots[0].SHA256 != trust.Digest(d.roots[0]) {
		t.Errorf("the trust store has %+v", s.SystemRoots)
	}
	if s.Failure == nil {
		t.Error("the failure of the last renewal is hidden")
	}
}
