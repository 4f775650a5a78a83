// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

const (
	maxNames   = 100 // that an agent takes over from its PKI role
	maxSubject = 64  // RFC 5280, ub-common-name
)

var dnsName = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// names is a list of names and literal addresses, each once.
func (r *reader) names(table map[string]value, key string) []string {
	v, there := table[key]
	if !there {
		return nil
	}
	words, ok := v.texts()
	if !ok || len(words) == 0 {
		r.add(v.line(), "use a list such as [\"web3.example.test\"]", "%s is not a list of names", key)
	}
	var names []string
	for _, word := range words {
		name, wrong := Literal(word)
		if wrong == "" && slices.Contains(names, name) {
			wrong = "is listed twice"
		}
		if wrong != "" {
			r.add(v.line(), "use literal DNS names and IP addresses, each once", "%s: %q %s", key, word, wrong)
		}
		names = append(names, name)
	}
	return names
}

// Literal is a DNS name in lower case, or an address as OpenBao writes it; or says why it
// is neither.
func Literal(word string) (name, wrong string) {
	if ip, err := netip.ParseAddr(word); err == nil {
		if ip.Zone() != "" || ip.IsUnspecified() || ip.IsMulticast() {
			return word, "is not the address of a host"
		}
		return ip.Unmap().String(), ""
	}
	name = strings.ToLower(word)
	_, prefix := netip.ParsePrefix(word)
	switch {
	case prefix == nil:
		return name, "is a network"
	case strings.HasPrefix(name, "*."):
		return name, "is a pattern"
	case strings.ContainsFunc(name, func(r rune) bool { return r > '~' }):
		return name, "has non-ASCII letters: use the form xn--…"
	case len(name) > 253 || !dnsName.MatchString(name) || numeric(name):
		return name, "is not a DNS name"
	}
	return name, ""
}

// numeric reports whether a name ends as an address does: 10.0.0.256 is a slip, no name.
func numeric(name string) bool {
	last := name[strings.LastIndex(name, ".")+1:]
	return strings.Trim(last, "0123456789") == ""
}

// IsAddress reports whether a name is an IP address.
func IsAddress(name string) bool {
	_, err := netip.ParseAddr(name)
	return err == nil
}

// subject reports whether a name can be a certificate's common name.
func subject(name string) bool { return !IsAddress(name) && len(name) <= maxSubject }

// Everywhere reports whether a name is each host's own, as localhost is.
func Everywhere(name string) bool {
	ip, err := netip.ParseAddr(name)
	return name == "localhost" || err == nil && ip.IsLoopback()
}
