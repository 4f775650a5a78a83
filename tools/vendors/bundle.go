// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"regexp"
)

// A status says how a certificate of a collection relates to the bundle.
type status string

const (
	builtIn      status = "built in"
	leftOut      status = "left out"
	belowLeftOut status = "issued by a CA that is left out"
	reissued     status = "built in with the same name and key"
	notCA        status = "not a CA"
	unreadable   status = "unreadable"
	missing      status = "missing"
)

// needsDecision reports whether a maintainer has to add the certificate to the bundle or to LEFTOUT.
func (s status) needsDecision() bool { return s == missing || s == unreadable }

// bundle is what the directory attest/vendors says about certificates.
type bundle struct {
	listed  map[string]status // by SHA-256
	keys    map[string]bool   // name and key of each built-in certificate
	without map[string]bool   // names of CAs that are left out with all that they certified
}

var (
	sums    = regexp.MustCompile(`(?m)^[0-9a-f]{64}$`)
	withAll = regexp.MustCompile(`(?m)^  subject (.+)\n  with all that it certified$`)
)

func readBundle(folder string) (bundle, error) {
	b := bundle{listed: map[string]status{}, keys: map[string]bool{}, without: map[string]bool{}}
	reasons, err := os.ReadFile(filepath.Join(folder, "LEFTOUT"))
	if err != nil {
		return b, err
	}
	for _, sum := range sums.FindAllString(string(reasons), -1) {
		b.listed[sum] = leftOut
	}
	for _, match := range withAll.FindAllStringSubmatch(string(reasons), -1) {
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
		for _, c := range certificates(file, text) {
			if c.err != nil {
				return b, c.err
			}
			b.listed[c.sum] = builtIn
			b.keys[c.nameAndKey()] = true
		}
	}
	return b, nil
}

// statusOf classifies a certificate. A CA of an unknown organisation is missing like any other:
// vendors change their names.
func (b bundle) statusOf(c found) status {
	if s, ok := b.listed[c.sum]; ok {
		return s
	}
	switch {
	case c.err != nil:
		return unreadable
	case b.keys[c.nameAndKey()]:
		return reissued
	case b.without[c.Issuer.String()]:
		return belowLeftOut
	case !c.IsCA:
		return notCA
	}
	return missing
}
