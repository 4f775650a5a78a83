// SPDX-License-Identifier: Apache-2.0

package trust

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/shared/alarm"
)

// An Authority is the name and validity period of a CA.
type Authority struct {
	Name      string    `json:"name"` // common name, or the full subject if there is no common name
	NotBefore time.Time `json:"not_before"`
	NotAfter  time.Time `json:"not_after"`
}

// AuthorityOf returns the name and validity period of a CA certificate.
func AuthorityOf(cert *x509.Certificate) Authority {
	return Authority{Name: cmp.Or(cert.Subject.CommonName, cert.Subject.String()), NotBefore: cert.NotBefore, NotAfter: cert.NotAfter}
}

// DescribeExpiry returns a message that says when the CA expires or has expired.
func (a Authority) DescribeExpiry(now time.Time) string {
	remaining := a.NotAfter.Sub(now)
	if remaining <= 0 {
		return fmt.Sprintf("the CA %q expired %s ago", a.Name, alarm.FormatDuration(-remaining))
	}
	return fmt.Sprintf("the CA %q expires in %s", a.Name, alarm.FormatDuration(remaining))
}

func rootsAmong(cas []*x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(cas), func(ca *x509.Certificate) bool { return !keypair.IsRoot(ca) })
}
