// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"crypto/x509"
	"time"
)

// Judge is the former name of [Verify].
//
// Deprecated: Use Verify.
func Judge(reply Reply, r Request, spki []byte, anchors []*x509.Certificate, now time.Time) (*Issued, error) {
	return Verify(reply, r, spki, anchors, now)
}

// JudgementError is the former name of [VerificationError].
//
// Deprecated: Use VerificationError.
type JudgementError = VerificationError

// Vouches is the former name of [Issued.IsVerified].
//
// Deprecated: Use IsVerified.
func (i *Issued) Vouches(chain, ca []byte) bool {
	return i.IsVerified(chain, ca)
}

// Earlier is the former name of [RenewalJitter].
//
// Deprecated: Use RenewalJitter.
func Earlier(notBefore, notAfter time.Time, serial string) time.Duration {
	return RenewalJitter(notBefore, notAfter, serial)
}

// Announces is the former name of [HasCrossSignedRoot].
//
// Deprecated: Use HasCrossSignedRoot.
func Announces(chain []*x509.Certificate) bool {
	return HasCrossSignedRoot(chain)
}

// LimitsNames is the former name of [HasDNSConstraints].
//
// Deprecated: Use HasDNSConstraints.
func LimitsNames(ca *x509.Certificate) bool {
	return HasDNSConstraints(ca)
}

// Succession is the former name of [Rotation].
//
// Deprecated: Use Rotation.
type Succession = Rotation
