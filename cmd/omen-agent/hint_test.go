// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/tpm"
)

func TestHintForChangingPCRsNamesRoleOnlyForLogin(t *testing.T) {
	for cause, want := range map[error]bool{tpm.ErrUnsealInterrupted: false, tpm.ErrPCRChanged: true} {
		if hint := hintFor(cause); !strings.Contains(hint, "IMA") || strings.Contains(hint, "role") != want {
			t.Errorf("the hint for %q is %q", cause, hint)
		}
	}
}
