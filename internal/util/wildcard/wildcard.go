// SPDX-License-Identifier: Apache-2.0

// Package wildcard interprets DNS names such as *.apps.example.test. Start reading at [For].
package wildcard

import (
	"net/netip"
	"strings"
)

// Is reports whether a DNS name stands for all names that differ from it only in the first label.
func Is(name string) bool { return strings.HasPrefix(name, "*.") }

// For returns the one wildcard that covers name (RFC 9525, section 6.3). It returns "" for an IP
// address, a wildcard and a single label.
func For(name string) string {
	_, domain, found := strings.Cut(strings.ToLower(strings.TrimSuffix(name, ".")), ".")
	if _, err := netip.ParseAddr(name); err == nil || !found || Is(name) {
		return ""
	}
	return "*." + domain
}

// RequestableName returns a name that a client can request to get a certificate for name. That is name
// itself, unless it is a wildcard.
func RequestableName(name string) string {
	if Is(name) {
		return "omen-probe" + name[1:]
	}
	return name
}
