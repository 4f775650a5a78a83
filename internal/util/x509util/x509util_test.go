// SPDX-License-Identifier: Apache-2.0

package x509util

import (
	"crypto/x509"
	"testing"

	"funlab.casa/omen/internal/shared/report"
)

func TestSubtractKeepsItsInput(t *testing.T) {
	a, b := &x509.Certificate{Raw: []byte("a")}, &x509.Certificate{Raw: []byte("b")}
	certs := []*x509.Certificate{a, b}
	if got := Subtract(certs, []*x509.Certificate{{Raw: []byte("a")}}); len(got) != 1 || got[0] != b || certs[0] != a {
		t.Errorf("got %v, and the input is now %v", got, certs)
	}
}

func TestFingerprintMatchesReports(t *testing.T) {
	c := &x509.Certificate{Raw: []byte("a")}
	if got, want := Fingerprint(c), report.Digest(c.Raw); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
