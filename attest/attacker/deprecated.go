// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"context"
	"crypto/rsa"

	"github.com/google/go-tpm/tpm2"
)

// Bend is the former name of [CertificateOption].
//
// Deprecated: Use CertificateOption.
type Bend = CertificateOption

// Answer is the former name of [Response].
//
// Deprecated: Use Response.
type Answer = Response

// Scene is the former name of [Scenario].
//
// Deprecated: Use Scenario.
type Scene = Scenario

// RSAKeyWithout is the former name of [RandomRSAPublicKey].
//
// Deprecated: Use RandomRSAPublicKey.
func RSAKeyWithout(bits, exponent int) (*rsa.PublicKey, error) {
	return RandomRSAPublicKey(bits, exponent)
}

// BehindSignature is the former name of [AppendAfterSignature].
//
// Deprecated: Use AppendAfterSignature.
func BehindSignature(der []byte) ([]byte, error) {
	return AppendAfterSignature(der)
}

// UnusedBit is the former name of [AddUnusedBit].
//
// Deprecated: Use AddUnusedBit.
func UnusedBit(der []byte) ([]byte, error) {
	return AddUnusedBit(der)
}

// NewAKOf is the former name of [NewAKFromTemplate].
//
// Deprecated: Use NewAKFromTemplate.
func NewAKOf(template tpm2.TPMTPublic) (*AK, error) {
	return NewAKFromTemplate(template)
}

// Named is the former name of [WithTPMName].
//
// Deprecated: Use WithTPMName.
func Named(manufacturer, model, version string) (CertificateOption, error) {
	return WithTPMName(manufacturer, model, version)
}

// In is the former name of [Response.HasToken].
//
// Deprecated: Use HasToken.
func (r *Response) In() bool {
	return r.HasToken()
}

// Judge is the former name of [Attack.CheckResponse].
//
// Deprecated: Use CheckResponse.
func (a Attack) Judge(resp *Response, pinned bool) error {
	return a.CheckResponse(resp, pinned)
}

// Honest is the former name of [Scenario.LoginHonestly].
//
// Deprecated: Use LoginHonestly.
func (s *Scenario) Honest(ctx context.Context, t *TPM) error {
	return s.LoginHonestly(ctx, t)
}

// SignBy is the former name of [AK.SignWithHash].
//
// Deprecated: Use SignWithHash.
func (ak *AK) SignBy(raw []byte, hash tpm2.TPMAlgID) ([]byte, error) {
	return ak.SignWithHash(raw, hash)
}

// Bare is the former name of [TPM.WithoutCertificate].
//
// Deprecated: Use WithoutCertificate.
func (t *TPM) Bare() *TPM {
	return t.WithoutCertificate()
}
