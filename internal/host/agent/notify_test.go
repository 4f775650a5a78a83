// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

func TestAlarmCommandRunsOnlyIfOthersCannotChangeIt(t *testing.T) {
	testenv.Require(t, testenv.Root())
	for mode, want := range map[os.FileMode]bool{0o755: true, 0o757: false} {
		a := newAgentWithStateDir(t.TempDir())
		script := filepath.Join(a.root(), "notify")
		writePrivateFile(t, script, "#!/bin/sh\n: >\"$0.ran\"\n")
		must.OK(t, os.Chmod(script, mode))
		a.config.Alarm.Command = []string{script}
		err := a.Notify(t.Context(), Alarm{Kind: AlarmTest})
		if ran := fileExists(script + ".ran"); ran != want {
			t.Errorf("mode %o: the command ran: %t, %v", mode, ran, err)
		}
	}
}
