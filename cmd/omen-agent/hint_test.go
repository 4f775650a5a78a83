// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/ekexpiry"
	"funlab.casa/omen/internal/tpm"
)

func TestHintForChangingPCRsNamesRoleOnlyForLogin(t *testing.T) {
	for cause, want := range map[error]bool{tpm.ErrUnsealInterrupted: false, tpm.ErrPCRChanged: true} {
		if hint := hintFor(cause); !strings.Contains(hint, "IMA") || strings.Contains(hint, "role") != want {
			t.Errorf("the hint for %q is %q", cause, hint)
		}
	}
}

func TestExpiredEKCertificateGetsOnlyItsOwnHint(t *testing.T) {
	refusal := &bao.Error{Kind: bao.KindRefused, Rule: attest.RuleEKCertificate}
	if hint := hintFor(fmt.Errorf("%w: %w", refusal, ekexpiry.ErrExpired)); hint != ekexpiry.Hint {
		t.Error(hint)
	}
}

func TestRefusedVirtualTPMGetsOnlyItsOwnHint(t *testing.T) {
	refusal := &bao.Error{Kind: bao.KindRefused, Rule: attest.RuleEKCertificate}
	for issuer, isVirtual := range map[string]bool{"CN=swtpm-localca": true, "CN=Vendor": false} {
		hint := hintFor(fmt.Errorf("%w; OpenBao needs the CA %q", refusal, issuer))
		if !strings.Contains(hint, "--virtual-roots") || strings.Contains(hint, "uncertified") == isVirtual {
			t.Errorf("%s: %s", issuer, hint)
		}
	}
}
