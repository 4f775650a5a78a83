// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/issuer"
)

func TestHintForWrongUsageNamesRoleAndCA(t *testing.T) {
	hint := hintFor(&issuer.VerificationError{Rule: issuer.RuleUsage})
	if !strings.Contains(hint, "PKI role") || !strings.Contains(hint, "The CA cannot issue certificates") {
		t.Errorf("the hint is %q", hint)
	}
}
