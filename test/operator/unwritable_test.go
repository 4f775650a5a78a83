// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/outputtest"
)

// TestFullDiskFailsCommandsButNotTheRollout checks that a lost output is reported only after all hosts are changed.
func TestFullDiskFailsCommandsButNotTheRollout(t *testing.T) {
	t.Parallel()
	newFleet(t).StoreJoinDocument()
	file := writeFleetFile(t, numberedHostTable(1, "")+numberedHostTable(2, ""))
	for _, args := range [][]string{{"init", "--policies"}, {"plan", "--commands", "-f", file}, {"apply", "-y", "-f", file}} {
		cmd := newCommand(t, omenBinary, args...)
		var stderr strings.Builder
		cmd.Stdout, cmd.Stderr = outputtest.FullDisk(t), &stderr
		err := cmd.Run()
		if cmd.ProcessState.ExitCode() != 1 || strings.Count(stderr.String(), "no space left on device") != 1 {
			t.Errorf("omen %s: %v, %s", args[0], err, stderr.String())
		}
	}
	runOmen(t, "", "plan", "-f", file).expect(0)
}
