// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/hex"
	"os"
	"path/filepath"
	"regexp"
)

// found is a certificate of a file.
type found struct {
	*x509.Certificate
	sum  string // SHA-256 of its DER
	path string
}

// bundle is what the folder attest/vendors says of certificates.
type bundle struct {
	settled map[string]bool // built in or left out: SHA-256, or name and key
	without map[string]bool // names of CAs that are left out with all that they certified
	vendors map[string]bool // the owners of what is built in
}

var (
	sums      = regexp.MustCompile(`(?m)^[0-9a-f]{64}$`)
	withAll   = regexp.MustCompile(`(?m)^  subject (.+)\n  with all that it certified$`)
	pemBlocks = regexp.MustCompile(`(?s)-----BEGIN CERTIFICATE-----(.+?)-----END CERTIFICATE-----`)
	notBase64 = regexp.MustCompile(`\\[nr]|[^0-9A-Za-z+/=]`)
)

func readBundle(folder string) (bundle, error) {
	b := bundle{settled: map[string]bool{}, without: map[string]bool{}, vendors: map[string]bool{}}
	leftOut, err := os.ReadFile(filepath.Join(folder, "LEFTOUT"))
	if err != nil {
		return b, err
	}
	for _, sum := range sums.FindAllString(string(leftOut), -1) {
		b.settled[sum] = true
	}
	for _, match := range withAll.FindAllStringSubmatch(string(leftOut), -1) {
		b.without[match[1]] = true
	}
	files, err := filepath.Glob(filepath.Join(folder, "*.pem"))
	if err != nil {
		return b, err
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return b, err
		}
		for _, c := range certificates(text) {
			b.settled[c.sum], b.settled[c.nameAndKey()], b.vendors[owner(c.Subject)] = true, true, true
		}
	}
	return b, nil
}

// lacks reports whether c is a CA of a known vendor that is missing without a reason. It
// says so once. A certificate that was renewed for the same name and key is not missing.
func (b bundle) lacks(c found) bool {
	settled := b.settled[c.sum] || b.settled[c.nameAndKey()] || b.without[c.Issuer.String()]
	if !c.IsCA || !b.vendors[owner(c.Subject)] || settled {
		return false
	}
	b.settled[c.sum] = true
	return true
}

func (c found) nameAndKey() string { return c.Subject.String() + string(c.RawSubjectPublicKeyInfo) }

// owner is the organisation of a name; Intel's newer CAs have a common name alone.
func owner(name pkix.Name) string {
	if len(name.Organization) > 0 {
		return name.Organization[0]
	}
	return name.CommonName
}

// certificates are those of a file: of DER, or of PEM in a text of any kind, source code too.
func certificates(content []byte) (list []found) {
	ders := [][]byte{content}
	for _, block := range pemBlocks.FindAllSubmatch(content, -1) {
		if der, err := base64.StdEncoding.DecodeString(string(notBase64.ReplaceAll(block[1], nil))); err == nil {
			ders = append(ders, der)
		}
	}
	for _, der := range ders {
		if c, err := x509.ParseCertificate(der); err == nil {
			sum := sha256.Sum256(der)
			list = append(list, found{Certificate: c, sum: hex.EncodeToString(sum[:])})
		}
	}
	return list
}
