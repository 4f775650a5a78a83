// SPDX-License-Identifier: Apache-2.0

package provertest

import (
	"crypto"
	"crypto/x509"
	"testing"

	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// Vendor wraps an [attacker.Vendor] that has a P-256 key. Its methods fail the test instead of
// returning errors.
type Vendor struct{ *attacker.Vendor }

// NewVendor returns a vendor with a new self-signed root certificate.
func NewVendor(t testing.TB) *Vendor {
	t.Helper()
	v, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	return &Vendor{v}
}

// Intermediate returns a new intermediate CA issued by v.
func (v *Vendor) Intermediate(t testing.TB) *Vendor {
	t.Helper()
	intermediate, err := v.Vendor.Intermediate(attacker.P256)
	must.OK(t, err)
	return &Vendor{intermediate}
}

// Certify issues a DER EK certificate for public. If mutate is not nil, it is applied to the
// template first.
func (v *Vendor) Certify(t testing.TB, public crypto.PublicKey, mutate func(*x509.Certificate)) []byte {
	t.Helper()
	if mutate == nil {
		mutate = func(*x509.Certificate) {}
	}
	der, err := v.Vendor.Certify(public, mutate)
	must.OK(t, err)
	return der
}

// SelfSign returns a DER EK certificate that is signed by the endorsement key itself.
func SelfSign(t testing.TB, key crypto.Signer) []byte {
	t.Helper()
	der, err := attacker.SelfSign(key)
	must.OK(t, err)
	return der
}

// EKTemplate returns a certificate template that follows the TCG EK Credential Profile.
func EKTemplate(t testing.TB, public crypto.PublicKey) *x509.Certificate {
	t.Helper()
	template, err := attacker.EKTemplate(public)
	must.OK(t, err)
	return template
}
