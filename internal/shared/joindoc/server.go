// SPDX-License-Identifier: Apache-2.0

package joindoc

import (
	"crypto/x509"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

// SameServer reports whether two join documents share an address or a root. A renamed OpenBao keeps its
// roots, and a rebuilt OpenBao keeps its address. The documents do not have to be valid.
func SameServer(a, b *Document) bool {
	for _, address := range a.Addresses {
		if slices.ContainsFunc(b.Addresses, func(other string) bool { return addressKey(other) == addressKey(address) }) {
			return true
		}
	}
	return slices.ContainsFunc(a.Roots(), b.HasRoot)
}

// Roots returns the root CAs of all PKI mounts in the document.
func (d *Document) Roots() (roots []*x509.Certificate) {
	for _, mount := range d.PKIMounts() {
		roots = append(roots, mount.Roots()...)
	}
	return roots
}

// HasRoot reports whether a PKI mount in the document has the root.
func (d *Document) HasRoot(root *x509.Certificate) bool {
	return slices.ContainsFunc(d.Roots(), root.Equal)
}

// DescribeFleet names the document's fleet for a message, as in "the fleet at https://bao.example.test:8200".
func (d *Document) DescribeFleet() string {
	text := "the fleet at " + termsafe.ShortLine(strings.Join(DedupAddresses(d.Addresses), ", "), 200)
	if !SameNamespace(d.Namespace, "") {
		text += " in " + DescribeNamespace(d.Namespace)
	}
	return text
}
