// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/x509"
	"errors"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/ekexpiry"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

func TestOnlyEKRefusalNamesTheExpiry(t *testing.T) {
	vendor := must.Get(attacker.NewVendor(attacker.P256))(t)
	key := must.Get(attacker.NewTPM(vendor, attacker.P256))(t).EK.Public()
	for _, tc := range []struct {
		rule attest.Rule
		left time.Duration
		want bool
	}{{attest.RuleEKCertificate, -time.Minute, true}, {attest.RuleEKCertificate, time.Hour, false}, {attest.RuleRole, -time.Minute, false}} {
		der := must.Get(vendor.Certify(key, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(tc.left) }))(t)
		err := withEKExpiry(&bao.Error{Kind: bao.KindRefused, Rule: tc.rule}, &attest.ChallengeRequest{EKCertificate: der})
		if errors.Is(err, ekexpiry.ErrExpired) != tc.want || step.RuleOf(err) != tc.rule {
			t.Errorf("%+v: %v", tc, err)
		}
	}
}
