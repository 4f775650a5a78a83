// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

const (
	maxNames            = 100 // that an agent takes over from its PKI role
	maxCommonNameLength = 64  // RFC 5280, ub-common-name
)

var dnsNamePattern = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// parseNames is a list of names and literal addresses, each once.
func (p *parser) parseNames(table map[string]value, key string) []string {
	v, found := table[key]
	if !found {
		return nil
	}
	entries, ok := v.asStrings()
	if !ok || len(entries) == 0 {
		p.add(v.line(), "use a list such as [\"web3.example.test\"]", "%s is not a list of names", key)
	}
	var names []string
	for _, text := range entries {
		name, problem := Literal(text)
		if problem == "" && slices.Contains(names, name) {
			problem = "is listed twice"
		}
		if problem != "" {
			p.add(v.line(), "use literal DNS names and IP addresses, each once", "%s: %q %s", key, text, problem)
		}
		names = append(names, name)
	}
	return names
}

// Literal is a DNS name in lower case, or an address as OpenBao writes it; or says why it
// is neither.
func Literal(text string) (name, problem string) {
	if ip, err := netip.ParseAddr(text); err == nil {
		if ip.Zone() != "" || ip.IsUnspecified() || ip.IsMulticast() {
			return text, "is not the address of a host"
		}
		return ip.Unmap().String(), ""
	}
	name = strings.ToLower(text)
	_, prefixErr := netip.ParsePrefix(text)
	switch {
	case prefixErr == nil:
		return name, "is a network"
	case strings.HasPrefix(name, "*."):
		return name, "is a pattern"
	case strings.ContainsFunc(name, func(p rune) bool { return p > '~' }):
		return name, "has non-ASCII letters: use the form xn--…"
	case len(name) > 253 || !dnsNamePattern.MatchString(name) || hasNumericLastLabel(name):
		return name, "is not a DNS name"
	}
	return name, ""
}

// hasNumericLastLabel reports whether a name ends as an address does: 10.0.0.256 is a slip, no name.
func hasNumericLastLabel(name string) bool {
	last := name[strings.LastIndex(name, ".")+1:]
	return strings.Trim(last, "0123456789") == ""
}

// IsAddress reports whether a name is an IP address.
func IsAddress(name string) bool {
	_, err := netip.ParseAddr(name)
	return err == nil
}

// canBeCommonName reports whether a name can be a certificate's common name.
func canBeCommonName(name string) bool { return !IsAddress(name) && len(name) <= maxCommonNameLength }

// Everywhere reports whether a name is each host's own, as localhost is.
func Everywhere(name string) bool {
	ip, err := netip.ParseAddr(name)
	return name == "localhost" || err == nil && ip.IsLoopback()
}
