// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/ekexpiry"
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

// withEKExpiry adds the expiry of the certificates in request to an ek-certificate rejection. It
// returns any other error unchanged.
func withEKExpiry(err error, request *attest.ChallengeRequest) error {
	if step.RuleOf(err) != attest.RuleEKCertificate {
		return err
	}
	if expiry := ekexpiry.Check(request.EKCertificate, request.Intermediates, time.Now()); expiry != nil {
		return fmt.Errorf("%w: %w", err, expiry)
	}
	return err
}

// EKIssuerNote returns text to append to an ek-certificate rejection, or "" if no certificate can be
// read. The text names the issuer of the last certificate in this host's EK chain, which is most
// likely the CA that OpenBao lacks. OpenBao's own response contains only the rule. If a
// certificate has expired, the text is empty, because another CA would probably not help.
func EKIssuerNote(ctx context.Context, c *config.TPM) string {
	identity, err := Identify(ctx, c, attest.Selection{Bank: "sha256", PCRs: []int{0}})
	if err != nil {
		return ""
	}
	if ekexpiry.Check(identity.EKCertificate, identity.Intermediates, time.Now()) != nil {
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
