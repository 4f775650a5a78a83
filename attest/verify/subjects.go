// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"strings"
)

// subjectIndex maps normalized subjects to the configured certificates. RFC 5280, section 7.1,
// treats names as equal if they differ only in white space or in ASN.1 string types, and vendors'
// certificates do differ in these ways. crypto/x509, however, compares names byte by byte.
type subjectIndex map[string][]*x509.Certificate

func (s subjectIndex) add(c *x509.Certificate) {
	name := normalizeName(c.Subject)
	s[name] = append(s[name], c)
}

// canonicalizeIssuer lets crypto/x509 find the issuer of c even if the names are encoded
// differently. If a configured certificate has an equivalent subject, c.RawIssuer is set to that
// subject. The signature is still verified as usual. c is modified in place and must not be shared
// yet.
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

// normalizeName returns a representation of name that ignores ASN.1 string types, and that ignores
// leading, trailing and repeated white space.
func normalizeName(name pkix.Name) string {
	var normalized strings.Builder
	for _, attribute := range name.Names {
		fields := strings.Fields(fmt.Sprint(attribute.Value))
		fmt.Fprintf(&normalized, "%s=%q\n", attribute.Type, strings.Join(fields, " "))
	}
	return normalized.String()
}
