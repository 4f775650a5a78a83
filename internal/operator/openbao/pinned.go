// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/x509"

	"funlab.casa/omen/internal/util/x509util"
)

// IsPinned reports whether a verified chain trusts the listener's certificate itself, although a CA has issued
// that certificate. Such trust ends when the CA renews the certificate.
func IsPinned(chain []*x509.Certificate) bool {
	return len(chain) == 1 && !x509util.IsSelfSigned(chain[0])
}

// ChainsToCAs returns the chains from the certificates that a listener presents to any of cas, other than the
// listener's own certificate. crypto/x509 looks for no further chain once it finds the leaf among its roots.
func ChainsToCAs(presented, cas []*x509.Certificate) [][]*x509.Certificate {
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	for _, ca := range x509util.Subtract(cas, presented[:1]) {
		options.Roots.AddCert(ca)
	}
	for _, intermediate := range presented[1:] {
		options.Intermediates.AddCert(intermediate)
	}
	chains, _ := presented[0].Verify(options) // every error means that there is no chain
	return chains
}
