// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/agent"
)

// Every TPM error that an operator can fix must have a hint. Its exit code must be that of the
// renewal step that failed.
func TestTPMErrorsHaveHints(t *testing.T) {
	for _, tc := range []struct {
		cause    error
		step     agent.Step
		code     int
		wantHint string
	}{
		{host.ErrBusy, agent.StepTPM, exitTPM, "another program is using the TPM"},
		{host.ErrNoAnswer, agent.StepTPM, exitTPM, "power-cycle"},
		{tpm2.TPMRCInitialize, agent.StepTPM, exitTPM, "power-cycle"},
		{tpm2.TPMRCFailure, agent.StepTPM, exitTPM, "power-cycle"},
		{host.ErrAuth, agent.StepTPM, exitTPM, "owner_auth_file"},
		{host.ErrStorage, agent.StepKey, exitIssuing, "omen-agent renew"},
		{host.ErrState, agent.StepKey, exitIssuing, "omen-agent prepare-update"},
		{&host.NoBankError{Bank: "sha256"}, agent.StepTPM, exitTPM, "the sha256 bank must be active"},
		{host.ErrNoRecord, agent.StepKey, exitIssuing, "omen-agent renew"},
	} {
		err := &agent.StepError{Step: tc.step, Certificate: "verifier", Err: fmt.Errorf("unseal: %w", tc.cause)}
		if got := hintFor(err); !strings.Contains(got, tc.wantHint) || exitCode(err) != tc.code {
			t.Errorf("%v: exit code %d, hint %q", tc.cause, exitCode(err), got)
		}
	}
}
