// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/testutil/must"
)

// A check-in during the first renewal would double the requests to an OpenBao that is down.
func TestHostAwaitsRenewalUntilItHasCertificates(t *testing.T) {
	a, root := newAgentWithTenant(t)
	a.updateStateOrWarn(func(saved *stateFile) { *saved = stateFile{} })
	if a.AwaitsRenewal() {
		t.Error("a host that has only lost its status awaits a renewal")
	}
	must.OK(t, os.RemoveAll(filepath.Join(root, install.DefaultStateDir, install.KeylimeSet.Name)))
	if !a.AwaitsRenewal() {
		t.Error("a host without certificates awaits no renewal")
	}
}
