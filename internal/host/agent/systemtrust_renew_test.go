// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRenewTrustUpdatesOnlyTheTrustStore(t *testing.T) {
	pki, h := newFakePKI(t)
	reasons := []Reason{{CauseCommand, "trust"}}
	if _, err := h.Renew(t.Context(), reasons); err == nil {
		t.Error("a table that is not configured was accepted")
	}
	command := filepath.Join(h.root(), "usr/sbin/update-ca-certificates")
	writeFileAndDirs(t, command, "#!/bin/sh\n")
	must.OK(t, os.Chmod(command, 0o755))
	writeFileAndDirs(t, filepath.Join(h.root(), "usr/local/share/ca-certificates/theirs.crt"), "")
	h.config = h.configWithTrustProfile("trust-any-name")
	h.newRenewal().recordResult(t.Context(), nil, loginRejection("login", attest.RuleBootPolicy))

	_, err := h.Renew(t.Context(), reasons)
	must.OK(t, err)
	s := h.State()
	if len(s.SystemRoots) != 1 || s.SystemRoots[0].SHA256 != trust.Digest(pki.roots[0]) {
		t.Errorf("the trust store has %+v", s.SystemRoots)
	}
	if s.Failure == nil {
		t.Error("the failure of the last renewal is hidden")
	}
}
