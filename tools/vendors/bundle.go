// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"regexp"
)

// A status describes how a certificate from a collection relates to the built-in bundle.
type status string

const (
	builtIn        status = "built in"
	excluded       status = "left out"
	issuerExcluded status = "issued by a CA that is left out"
	reissued       status = "built in with the same name and key"
	notCA          status = "not a CA"
	unreadable     status = "unreadable"
	missing        status = "missing"
)

// needsDecision reports whether a maintainer has to add the certificate either to the bundle or to
// the LEFTOUT file.
func (s status) needsDecision() bool { return s == missing || s == unreadable }

// bundle indexes the built-in and the excluded certificates in attest/vendors.
type bundle struct {
	listed          map[string]status // keyed by SHA-256 fingerprint
	keys            map[string]bool   // subject and public key of each built-in certificate
	excludedIssuers map[string]bool   // subjects of CAs whose issued certificates are excluded too
}

var (
	fingerprintPattern    = regexp.MustCompile(`(?m)^[0-9a-f]{64}$`)
	excludedIssuerPattern = regexp.MustCompile(`(?m)^  subject (.+)\n  with all that it certified$`)
)

func readBundle(dir string) (bundle, error) {
	b := bundle{listed: map[string]status{}, keys: map[string]bool{}, excludedIssuers: map[string]bool{}}
	reasons, err := os.ReadFile(filepath.Join(dir, "LEFTOUT"))
	if err != nil {
		return b, err
	}
	for _, sum := range fingerprintPattern.FindAllString(string(reasons), -1) {
		b.listed[sum] = excluded
	}
	for _, match := range excludedIssuerPattern.FindAllStringSubmatch(string(reasons), -1) {
		b.excludedIssuers[match[1]] = true
	}
	files, err := filepath.Glob(filepath.Join(dir, "*.pem"))
	if err != nil {
		return b, err
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return b, err
		}
		for _, c := range parseCertificates(file, text) {
			if c.err != nil {
				return b, c.err
			}
			b.listed[c.fingerprint] = builtIn
			b.keys[c.nameAndKey()] = true
		}
	}
	return b, nil
}

// statusOf classifies a certificate. A CA from an unknown organization counts as missing too,
// because vendors change their names.
func (b bundle) statusOf(c candidate) status {
	if s, ok := b.listed[c.fingerprint]; ok {
		return s
	}
	switch {
	case c.err != nil:
		return unreadable
	case b.keys[c.nameAndKey()]:
		return reissued
	case b.excludedIssuers[c.Issuer.String()]:
		return issuerExcluded
	case !c.IsCA:
		return notCA
	}
	return missing
}
