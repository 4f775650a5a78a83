// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

func TestTrustStoreRenewalSkipsCertificates(t *testing.T) {
	pki, f := newFakePKI(t)
	reasons := []Reason{{CauseCommand, "trust"}}
	if _, err := f.Renew(t.Context(), reasons); err == nil {
		t.Error("a table that is not configured was accepted")
	}
	command := filepath.Join(f.root(), "usr/sbin/update-ca-certificates")
	writeFileWithParents(t, command, "#!/bin/sh\n")
	must.OK(t, os.Chmod(command, 0o755))
	writeFileWithParents(t, filepath.Join(f.root(), "usr/local/share/ca-certificates/theirs.crt"), "")
	f.config = f.configWithTrustProfile("trust-any-name")
	f.newRenewal().recordResult(t.Context(), nil, newLoginRejection("login", attest.RuleBootPolicy))

	_, err := f.Renew(t.Context(), reasons)
	must.OK(t, err)
	s := f.State()
	if len(s.SystemRoots) != 1 || s.SystemRoots[0].SHA256 != x509util.Fingerprint(pki.roots[0]) {
		t.Errorf("the trust store has %+v", s.SystemRoots)
	}
	if s.Failure == nil {
		t.Error("the failure of the last renewal is hidden")
	}
}
