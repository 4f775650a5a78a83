// SPDX-License-Identifier: Apache-2.0

// Package x509util has small helpers for parsed certificates. It does no I/O.
package x509util

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
)

// Subtract returns a copy of certs without the certificates in excluded.
func Subtract(certs, excluded []*x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(certs), func(c *x509.Certificate) bool { return slices.ContainsFunc(excluded, c.Equal) })
}

// EncodeCertificates returns one PEM block for each certificate, in the given order. It returns nil if
// there is no certificate.
func EncodeCertificates(certs []*x509.Certificate) (text []byte) {
	for _, c := range certs {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return text
}

// EncodePEM is like [EncodeCertificates], but returns a string.
func EncodePEM(certs ...*x509.Certificate) string { return string(EncodeCertificates(certs)) }

// IsSameCA reports whether two certificates have the same subject and key, as a root and its cross
// certificate do.
func IsSameCA(a, b *x509.Certificate) bool {
	return bytes.Equal(a.RawSubject, b.RawSubject) && bytes.Equal(a.RawSubjectPublicKeyInfo, b.RawSubjectPublicKeyInfo)
}

// Fingerprint returns the SHA-256 of a certificate in hexadecimal.
func Fingerprint(c *x509.Certificate) string { return fmt.Sprintf("%x", sha256.Sum256(c.Raw)) }

// Fingerprints returns the [Fingerprint] of each certificate.
func Fingerprints(certs []*x509.Certificate) (sums []string) {
	for _, c := range certs {
		sums = append(sums, Fingerprint(c))
	}
	return sums
}

// CommonName returns a certificate's common name, or its whole subject if it has no common name.
func CommonName(c *x509.Certificate) string { return cmp.Or(c.Subject.CommonName, c.Subject.String()) }

// AltNames returns the DNS names and IP addresses that cert is valid for.
func AltNames(cert *x509.Certificate) []string {
	names := slices.Clone(cert.DNSNames)
	for _, ip := range cert.IPAddresses {
		names = append(names, ip.String())
	}
	return names
}

// IsSelfSignedCA reports whether c is a CA certificate with a valid signature from its own key.
func IsSelfSignedCA(c *x509.Certificate) bool {
	return c.IsCA && bytes.Equal(c.RawSubject, c.RawIssuer) && c.CheckSignatureFrom(c) == nil
}

// IsSelfSigned reports whether c is signed with its own key. Unlike [IsSelfSignedCA], it accepts a leaf.
func IsSelfSigned(c *x509.Certificate) bool {
	return bytes.Equal(c.RawSubject, c.RawIssuer) && c.CheckSignature(c.SignatureAlgorithm, c.RawTBSCertificate, c.Signature) == nil
}
