// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"testing"
)

// An auth method that knows only the original format rejects a report with any other field or cause.
func TestOriginalFormatOmitsAdditions(t *testing.T) {
	status := Status{State: Failing, Cause: CausePowerLoss, Findings: Findings{Violation: true, Checks: ChecksIdentity}}
	r := Report{Hosts: []Update{{Host: "web", Status: status.InOriginalFormat()}}, Poll: &Poll{Interval: 60, APIVersion: "2.6"}, SuspendQuarantines: true}
	const want = `{"hosts":[{"host":"web","status":{"state":"failing","cause":"refused"}}],"poll":{"interval":60}}`
	if got, err := r.Encode(0); string(got) != want {
		t.Errorf("got %s, %v", got, err)
	}
}
