// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"errors"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/install/rival"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/util/errhint"
)

// guideFile is docs/guide.md, inside.
const guideFile = "/opt/omen/guide.md"

// guideTimerCommands are the lines of the guide about the timer of before.
func guideTimerCommands(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile(guideFile)
	if err != nil {
		t.Fatal(err)
	}
	var commands []string
	for _, b := range mdtest.Blocks(string(text)) {
		if b.Lang != "console" {
			continue
		}
		exchanges, err := mdtest.Exchanges(b.Text)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range exchanges {
			if strings.HasPrefix(e.Command, "systemctl ") && strings.HasSuffix(e.Command, " "+legacyTimer) {
				commands = append(commands, e.Command)
			}
		}
	}
	return commands
}

// TestGuideCommandsToggleLegacyTimer types what the guide says of the timer of before, which its rehearsal
// (test/guide) cannot: there is no systemd. After the way there nothing is
// seen to renew beside us; after the way back it is as it was.
func TestGuideCommandsToggleLegacyTimer(t *testing.T) {
	f := newFixture(t)
	f.installLegacyRenewal()
	f.systemctl("enable", "--now", legacyTimer)
	counts := map[bool]int{}
	for _, command := range guideTimerCommands(t) {
		f.run("/usr/bin/env", strings.Fields(command)...)
		err, disables := rival.Refusal(f.findConflicts()), strings.HasPrefix(command, "systemctl disable ")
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
