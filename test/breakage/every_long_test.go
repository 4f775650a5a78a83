// SPDX-License-Identifier: Apache-2.0

//go:build long

package breakage

import (
	"testing"

	"funlab.casa/omen/internal/testutil/matrix"
)

// TestStatusDiagnosesEveryFault injects one fault at a time. Select faults with -args
// -faults=REGEXP.
func TestStatusDiagnosesEveryFault(t *testing.T) {
	e := newTestEnv(t)
	failedRenewals := e.verifyAllFaults(matrix.Sample(e.allFaults(), 7))
	t.Logf("%d faults broke the renewal", failedRenewals)
	if *faultFilter != "" {
		return
	}
	if !matrix.IsFull() {
		if failedRenewals == 0 {
			t.Error("no fault of the sample broke the renewal: are they still injected?")
		}
		return
	}
	if failedRenewals < 50 {
		t.Errorf("only %d faults broke the renewal: are they still injected?", failedRenewals)
	}
	for _, command := range []string{
		"omen init", "omen apply", "omen renew", "omen-agent report", "omen-agent secrets", "omen-agent status",
		"omen host", "bao read", "bao list", "bao secrets",
	} {
		if !e.executedHints[command] {
			t.Errorf("no fault had %s as its hint", command)
		}
	}
}
