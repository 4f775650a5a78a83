// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"testing"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/operator/openbao"
)

func TestSecureBootIsOffOnlyIfEventLogProvesIt(t *testing.T) {
	for name, tc := range map[string]struct {
		role  string
		state eventlog.SecureBootState
		want  string
	}{
		"off":                       {"omen", eventlog.SecureBootOff, "Secure Boot off"},
		"not in the log":            {"omen", eventlog.SecureBootUnknown, ""},
		"off under a previous role": {"old", eventlog.SecureBootOff, ""},
	} {
		verdict := &openbao.BootVerdict{
			Role: tc.role, WouldRefuse: []string{string(bootpolicy.SecureBoot)}, State: bootpolicy.State{Log: true, SecureBoot: tc.state},
		}
		if got := summarizeSecureBoot([]*openbao.BootVerdict{verdict}, []string{"omen"}); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
