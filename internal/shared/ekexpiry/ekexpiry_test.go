// SPDX-License-Identifier: Apache-2.0

package ekexpiry

import (
	"crypto/x509"
	"errors"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

func TestExpiryIsRecognizedOnBothSides(t *testing.T) {
	expired := func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }
	valid := func(*x509.Certificate) {}
	root := must.Get(attacker.NewVendor(attacker.P256))(t)
	roots := must.Get(verify.ParseRoots(map[attest.EKClass][]byte{attest.ClassFirmware: []byte(root.PEM())}, nil))(t)
	key := must.Get(attacker.NewTPM(root, attacker.P256))(t).EK.Public()
	for _, tc := range []struct {
		ca, ek attacker.CertificateOption
		want   string
	}{
		{valid, expired, "this TPM's EK certificate expired at "},
		{expired, valid, "a CA of this TPM's EK certificate expired at "},
		{valid, func(c *x509.Certificate) { c.NotBefore = time.Now().Add(time.Hour) }, ""},
	} {
		isExpired := tc.want != ""
		ca := must.Get(root.Intermediate(attacker.P256, tc.ca))(t)
		request := &attest.ChallengeRequest{EKCertificate: must.Get(ca.Certify(key, tc.ek))(t), Intermediates: ca.Chain()}
		err := Check(request.EKCertificate, request.Intermediates, time.Now())
		if errors.Is(err, ErrExpired) != isExpired || isExpired && !strings.HasPrefix(err.Error(), tc.want) {
			t.Errorf("got %v, want %q", err, tc.want)
		}
		if _, err := verify.CheckEK(request.EKCertificate, request.Intermediates, roots, time.Now()); err == nil || IsCauseOf(err) != isExpired {
			t.Errorf("want %q, but the server's refusal is %v", tc.want, err)
		}
	}
}
