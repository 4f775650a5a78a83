// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

func TestFailedRestartNamesRejectedRegistration(t *testing.T) {
	profile, _ := keylime.Find(keylime.Agent)
	svc := &managedService{profile: profile, controller: new(service.Unit)}
	for log, isRejected := range map[string]bool{
		"Registration forbidden":                             true,
		"Registration forbidden\nSUCCESS: Agent a activated": false,
	} {
		dir := t.TempDir()
		must.OK(t, os.WriteFile(dir+"/journalctl", []byte("#!/bin/sh\necho '"+log+"'\n"), 0o700))
		t.Setenv("PATH", dir)
		err := explainKeylimeFailure(t.Context(), svc, service.ErrNotRunning)
		if got := errhint.Of(err); (got == ReregisterHint) != isRejected {
			t.Errorf("after %q, the hint is %q", log, got)
		}
	}
}
