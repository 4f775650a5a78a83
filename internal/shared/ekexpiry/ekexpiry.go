// SPDX-License-Identifier: Apache-2.0

// Package ekexpiry lets omen and omen-agent explain the refusal of an expired EK certificate in the
// same way. Start with [Check].
package ekexpiry

import (
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/util/termsafe"
)

// Hint is the hint for an ek-certificate refusal of a TPM whose chain has expired.
const Hint = `OpenBao accepts an expired EK certificate or CA only if the chain leads to a trusted root of the class hardware. Other TPMs need a new certificate. ` +
	`See "An EK certificate has expired" in the manual (plugin/ek-certificates.md)`

// ErrExpired is wrapped by the errors of [Check].
var ErrExpired = errors.New("expired")

// Check returns an error that names the expiry if one of a host's DER certificates has expired.
// OpenBao tells a host only the rule of a refusal, so the host has to find that cause itself.
func Check(ekCertificate []byte, intermediates [][]byte, now time.Time) error {
	for i, der := range append([][]byte{ekCertificate}, intermediates...) {
		c, err := x509.ParseCertificate(der)
		if err != nil || !now.After(c.NotAfter) {
			continue
		}
		name := "this TPM's EK certificate"
		if i > 0 {
			name = "a CA of " + name
		}
		return fmt.Errorf("%s %w at %s", name, ErrExpired, termsafe.Time(c.NotAfter))
	}
	return nil
}

// IsCauseOf reports whether verify.CheckEK returned err because of an expiry. It reads the refusal's
// text, so use it only to choose a hint.
func IsCauseOf(err error) bool {
	refusal, ok := errors.AsType[*attest.Refusal](err)
	return ok && strings.Contains(refusal.Detail, " expired at ")
}
