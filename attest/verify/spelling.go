// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"strings"
)

// subjectIndex are the configured certificates by what their subjects say. Two names are
// the same where they differ in white space or in the type of their strings (RFC 5280,
// 7.1), and vendors do write them so. Package x509 compares bytes.
type subjectIndex map[string][]*x509.Certificate

func (s subjectIndex) add(c *x509.Certificate) {
	name := normalizeName(c.Subject)
	s[name] = append(s[name], c)
}

// canonicalizeIssuer has c, which nobody else uses yet, name its issuer as the issuer does itself.
// Who signed it is still for the signature to say.
func (s subjectIndex) canonicalizeIssuer(c *x509.Certificate) {
	var found *x509.Certificate
	for _, issuer := range s[normalizeName(c.Issuer)] {
		if bytes.Equal(issuer.RawSubject, c.RawIssuer) {
			return
		}
		if found == nil || bytes.Equal(issuer.SubjectKeyId, c.AuthorityKeyId) {
			found = issuer
		}
	}
	if found != nil {
		c.RawIssuer = found.RawSubject
	}
}

func normalizeName(name pkix.Name) string {
	var normalized strings.Builder
	for _, attribute := range name.Names {
		fields := strings.Fields(fmt.Sprint(attribute.Value))
		fmt.Fprintf(&normalized, "%s=%q\n", attribute.Type, strings.Join(fields, " "))
	}
	return normalized.String()
}
