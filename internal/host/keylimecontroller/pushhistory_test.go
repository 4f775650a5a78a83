// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"
)

// scriptedHistory returns a history with one attestation for each letter of script:
//
//   - p: It passed.
//   - f: It failed with a safe clock.
//   - u: It failed with an unsafe clock.
//   - i: It is incomplete.
//   - x: Its quote is not from the agent's TPM.
//
// "|" is an orderly reboot, and "!" is a power loss that sets the clock back by three attestations.
func scriptedHistory(script string) pushHistory {
	var all []pushAttestation
	forged := -1
	clock := tpm2.TPMSClockInfo{Clock: 100, ResetCount: 1}
	for _, step := range script {
		switch step {
		case '!':
			clock.Clock -= 3
			fallthrough
		case '|':
			clock.ResetCount++
			continue
		case 'x':
			forged = len(all)
		}
		clock.Clock++
		clock.Safe = step != 'u'
		all = append(all, pushAttestation{index: len(all), complete: step != 'i', passed: step == 'p', clock: clock})
	}
	return func(_ context.Context, index string) (pushAttestation, error) {
		n, err := strconv.Atoi(index)
		if err != nil {
			n = len(all) - 1
		}
		if n == forged {
			return pushAttestation{}, errQuoteSignature
		}
		return all[n], nil
	}
}

func TestPushFailureDiagnosis(t *testing.T) {
	for script, want := range map[string]diagnosis{
		"f":            violation,
		"ipipfi":       violation,
		"pp|f":         violation,
		"ppf|pp":       violation,
		"ppf!uf":       violation,
		"ppf|ppp!ufpp": violation,
		"pp!uffppf":    violation,
		"pp!uu":        powerLossUnsafeClock,
		"u":            powerLossUnsafeClock,
		"up":           powerLoss,
		"pp!f":         powerLoss,
		"ippi!iufpppi": powerLoss,
		"pp!u!f":       powerLoss,
		"ppfpp":        unexplained,
		"ppx":          unexplained,
		"i":            unexplained,
		"f" + strings.Repeat("|p", maxExaminedBoots) + "!f": unexplained,
	} {
		if got, err := scriptedHistory(script).diagnose(t.Context()); got != want {
			t.Errorf("%s: got %d, want %d; error: %v", script, got, want, err)
		}
	}
}
