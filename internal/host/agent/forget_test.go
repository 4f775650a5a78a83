// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/must"
)

func TestForgetKeepsStateIfTPMRecordCannotBeRemoved(t *testing.T) {
	a, _ := newAgentWithTenant(t)
	a.tpm.Device = newLoginFixture(t, newFakeBao(t)).tpm.Device
	must.Get(a.Uninstall(t.Context()))(t)
	must.OK(t, os.MkdirAll(filepath.Join(a.tpm.StateDir, host.RootRecordName, "obstacle"), 0o700))
	_, err := a.Forget(t.Context())
	if kept := fileExists(a.tpm.StateDir); !kept || !strings.Contains(fmt.Sprint(err), "remove TPM record") {
		t.Errorf("the state is kept: %t, %v", kept, err)
	}
}
