// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"crypto/x509"
	"errors"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/shared/config"
)

// LacksEKCertificate reports whether err occurred because the TPM stores no EK certificate and the
// [tpm] table configures no alternative. It returns false if the TPM cannot be queried.
func LacksEKCertificate(ctx context.Context, c *config.TPM, err error) bool {
	if !errors.Is(err, host.ErrNoCertificate) || c.EKCertificate != "" {
		return false
	}
	hasCert, err := queryTPM(ctx, c, func(prover *host.Prover) (bool, error) { return prover.HasCertificate(ctx) })
	return err == nil && !hasCert
}

// WithoutEKCertificate returns the TPM settings for logging in without an EK certificate.
func WithoutEKCertificate(c config.TPM) *config.TPM {
	c.EKCertificate = config.NoEKCertificate
	c.EKIntermediates = ""
	return &c
}

// EKIssuerNote returns text to append to an ek-certificate rejection, or "" if no certificate can be
// read. The text names the issuer of the last certificate in this host's EK chain, which is most
// likely the CA that OpenBao lacks. OpenBao's own response contains only the rule.
func EKIssuerNote(ctx context.Context, c *config.TPM) string {
	identity, err := Identify(ctx, c, attest.Selection{Bank: "sha256", PCRs: []int{0}})
	if err != nil {
		return ""
	}
	der := identity.EKCertificate
	if n := len(identity.Intermediates); n > 0 {
		der = identity.Intermediates[n-1]
	}
	top, err := x509.ParseCertificate(der)
	if err != nil {
		return ""
	}
	return "; to accept this TPM, OpenBao needs the CA " + attest.DescribeIssuer(top)
}
