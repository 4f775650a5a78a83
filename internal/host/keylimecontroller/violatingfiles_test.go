// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"slices"
	"strings"
	"testing"
	"time"
)

const readLog = "GET agent/quotes/integrity"

func (f *testFleet) checkViolatingFiles(want ...string) {
	f.t.Helper()
	var got []string
	if files := f.web().Violation.Files; files != nil {
		got = files.Names
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("the violation names %q, want %q", got, want)
	}
}

func TestViolationNamesFirstFilesInOpenBaoAndAlarms(t *testing.T) {
	f := newCheckedFleet(t)
	f.machine.IMALog = imaLog("ls=1", "miner=1", "sh=2", "\x1b[2J=1", "fourth=1") + "garbage\n"
	f.apply("quarantine-on violation poll poll poll")
	f.checkViolatingFiles("/usr/bin/miner", "/usr/bin/sh", "/usr/bin/\x1b[2J")
	before(readLog, func(*testFleet) { t.Error("the controller reads the log again") })(f)
	f.apply("restart poll poll")
	if len(f.alarms) != 2 {
		t.Errorf("alarms %+v", f.alarms)
	}
	for _, alarm := range f.alarms {
		if !strings.HasSuffix(alarm.Reason, `. web claims to have run "/usr/bin/miner", "/usr/bin/sh", "/usr/bin/\x1b[2J" and 1 more`) {
			t.Errorf("alarm %+v", alarm)
		}
	}

	clear(f.Hooks)
	f.machine.IMALog = imaLog("ls=1", "other=1")
	f.apply("reset new-settings")
	f.settle()
	f.apply("violation poll poll")
	f.checkViolatingFiles("/usr/bin/other")
}

func TestFailedSearchForFilesIsRepeatedLater(t *testing.T) {
	f := newCheckedFleet(t)
	f.machine.IMALog = imaLog("miner=1")
	failRequest(readLog)(f)
	f.apply("violation poll")
	clear(f.Hooks)
	f.poll()
	f.checkViolatingFiles()
	f.controller.programs.fileSearches["web"].result.Store(&fileSearchResult{retryAt: time.Now().Add(-time.Second)})
	f.apply("poll poll")
	f.checkViolatingFiles("/usr/bin/miner")
}

func TestStalledSearchForFilesDoesNotHoldBackViolation(t *testing.T) {
	f := newCheckedFleet(t)
	defer f.controller.programs.close()
	f.machine.IMALog = imaLog("miner=1")
	f.controller.programs.fileSearchSlots = make(chan struct{}) // other hosts have all slots
	f.apply("violation")
	f.controller.poll(t.Context(), true)
	f.checkViolatingFiles()
}
