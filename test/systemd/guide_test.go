// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"errors"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/install/rival" //nolint:staticcheck // the tests also cover the released import path
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// guideFile is the path of docs/migrate.md in the container.
const guideFile = "/opt/omen/guide.md"

// guideTimerCommands returns the guide's systemctl commands for the legacy renewal timer.
func guideTimerCommands(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile(guideFile)
	must.OK(t, err)
	var commands []string
	for _, b := range mdtest.ParseBlocks(string(text)) {
		if b.Lang != "console" {
			continue
		}
		exchanges, err := mdtest.ParseExchanges(b.Text)
		must.OK(t, err)
		for _, e := range exchanges {
			if strings.HasPrefix(e.Command, "systemctl ") && strings.HasSuffix(e.Command, " "+legacyTimer) {
				commands = append(commands, e.Command)
			}
		}
	}
	return commands
}

// TestGuideCommandsToggleLegacyTimer runs the guide's commands for the legacy timer, which
// test/guide cannot run because it has no systemd. After the migration command, the agent must find
// no conflicting job. After the rollback command, the timer must be active again.
func TestGuideCommandsToggleLegacyTimer(t *testing.T) {
	f := newFixture(t)
	f.installLegacyRenewal()
	f.systemctl("enable", "--now", legacyTimer)
	counts := map[bool]int{}
	for _, command := range guideTimerCommands(t) {
		f.run("/usr/bin/env", strings.Fields(command)...)
		err := rival.Refusal(f.findConflicts())
		disables := strings.HasPrefix(command, "systemctl disable ")
		counts[disables]++
		if disables {
			f.wantProperties(legacyTimer, map[string]string{"ActiveState": "inactive", "UnitFileState": "disabled"})
			if err != nil {
				t.Errorf("after %s: %v", command, err)
			}
			continue
		}
		f.wantProperties(legacyTimer, map[string]string{"ActiveState": "active", "UnitFileState": "enabled"})
		if !errors.Is(err, rival.ErrActive) || errhint.Of(err) != strings.Replace(command, "enable", "disable", 1) {
			t.Errorf("after %s: %v, hint %q", command, err, errhint.Of(err))
		}
	}
	if counts[true] == 0 || counts[false] == 0 {
		t.Errorf("the guide has %d lines that switch the timer off, %d that switch it on", counts[true], counts[false])
	}
}
