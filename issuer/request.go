// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"

	"funlab.casa/omen/internal/util/termsafe"
)

// Usage selects a certificate's extended key usage. The certificate must have exactly the selected
// usage. In particular, a server certificate must not allow clientAuth, because Keylime treats the
// holder of any clientAuth certificate as an administrator.
type Usage uint8

// The supported usages (RFC 5280 section 4.2.1.12). The zero Usage is invalid.
const (
	ServerAuth Usage = iota + 1 // id-kp-serverAuth
	ClientAuth                  // id-kp-clientAuth
	BothAuth                    // both usages, as an X509-SVID requires if it has any
)

// String returns "server", "client" or "both", as used in the PKI role name <host>.<usage>.
func (u Usage) String() string {
	switch u {
	case ServerAuth:
		return "server"
	case ClientAuth:
		return "client"
	case BothAuth:
		return "both"
	}
	return "invalid"
}

// extKeyUsages returns exactly the extended key usages that the certificate must have.
func (u Usage) extKeyUsages() []x509.ExtKeyUsage {
	switch u {
	case ClientAuth:
		return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	case BothAuth:
		return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	}
	return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
}

// description returns the names of the extended key usages, for error messages.
func (u Usage) description() string {
	if u == BothAuth {
		return "serverAuth and clientAuth"
	}
	return u.String() + "Auth"
}

// Limits for the fields of a [Request].
const (
	MinTTL           = 2 * time.Minute      // a shorter certificate could expire before it is installed
	MaxTTL           = 366 * 24 * time.Hour // automatic renewal makes longer lifetimes unnecessary
	maxCommonNameLen = 64                   // ub-common-name in RFC 5280, appendix A.1
	MaxNames         = 100                  // limit for DNS names, and separately for IP addresses
	maxNameLen       = 63                   // maximum length of Request.Name
	maxURILen        = 2048                 // limit from the SPIFFE ID standard, section 2.3
)

// Request describes one certificate that the host is configured to obtain.
type Request struct {
	Name       string        // operator-chosen name for messages and files: [a-z0-9-], at most 63 bytes
	CommonName string        // a host name of at most 64 bytes; also included as a DNS name
	DNS        []string      // additional DNS names: lowercase, no trailing dot
	IP         []netip.Addr  // IP addresses without a zone; not IPv4-mapped
	URI        string        // a SPIFFE ID with a path, or empty
	Usage      Usage         // ServerAuth, ClientAuth or BothAuth
	TTL        time.Duration // the requested lifetime, from MinTTL to MaxTTL

	// AllowWildcards lets the common name and the DNS names have * as the first of three or more labels.
	AllowWildcards bool
}

// Check returns an error for the first field of r that is missing or invalid. It does not check
// whether the host may have these names; OpenBao's PKI role does that.
func (r Request) Check() error {
	checks := []func() error{r.checkName, r.checkDNS, r.checkIP, r.checkURI, r.checkUsage}
	for _, check := range checks {
		if err := check(); err != nil {
			return fmt.Errorf("certificate %q: %w", sanitize(r.Name), err)
		}
	}
	return nil
}

func (r Request) checkName() error {
	if r.Name == "" || len(r.Name) > maxNameLen || !containsOnly(r.Name, lowercaseLetters+digits+"-") {
		return errors.New("name: must be 1 to 63 characters of a-z, 0-9 and -")
	}
	if len(r.CommonName) > maxCommonNameLen {
		return fmt.Errorf("common name: has %d bytes, but at most %d are allowed", len(r.CommonName), maxCommonNameLen)
	}
	if err := r.checkDNSName(r.CommonName); err != nil {
		return fmt.Errorf("common name: %w", err)
	}
	return nil
}

func (r Request) checkDNS() error {
	if len(r.DNS) > MaxNames {
		return fmt.Errorf("dns: has %d names, but at most %d are allowed", len(r.DNS), MaxNames)
	}
	for i, name := range r.DNS {
		if err := r.checkDNSName(name); err != nil {
			return fmt.Errorf("dns: %w", err)
		}
		if slices.Contains(r.DNS[:i], name) {
			return fmt.Errorf("dns: %q listed twice", name)
		}
	}
	return nil
}

func (r Request) checkIP() error {
	if len(r.IP) > MaxNames {
		return fmt.Errorf("ip: has %d addresses, but at most %d are allowed", len(r.IP), MaxNames)
	}
	for i, addr := range r.IP {
		switch {
		case !addr.IsValid():
			return errors.New("ip: not an address")
		case addr.Zone() != "":
			return fmt.Errorf("ip: %s has a zone, which certificates do not support", addr)
		case addr.Is4In6():
			return fmt.Errorf("ip: %s must be written as %s", addr, addr.Unmap())
		case addr.IsUnspecified() || addr.IsMulticast():
			return fmt.Errorf("ip: %s is not the address of a host", addr)
		case slices.Contains(r.IP[:i], addr):
			return fmt.Errorf("ip: %s listed twice", addr)
		}
	}
	return nil
}

func (r Request) checkURI() error {
	if r.URI == "" {
		return nil
	}
	if len(r.URI) > maxURILen {
		return fmt.Errorf("uri: has %d bytes, but at most %d are allowed", len(r.URI), maxURILen)
	}
	id, err := spiffeid.FromString(r.URI)
	if err != nil {
		return fmt.Errorf("uri: %q is not a SPIFFE ID: %w", sanitize(r.URI), err)
	}
	if id.Path() == "" {
		return fmt.Errorf("uri: %q has no path: it is a trust domain, not a workload", id)
	}
	return nil
}

func (r Request) checkUsage() error {
	if r.Usage < ServerAuth || r.Usage > BothAuth {
		return errors.New("usage: must be server, client or both")
	}
	if r.TTL < MinTTL || r.TTL > MaxTTL {
		return fmt.Errorf("ttl: %s is not between %s and %s", r.TTL, MinTTL, MaxTTL)
	}
	return nil
}

// dnsNames returns exactly the DNS names that the certificate must have: the common name and r.DNS.
// OpenBao would add the common name anyway, but the CSR includes it so as not to depend on that
// behavior.
func (r Request) dnsNames() []string {
	names := []string{r.CommonName}
	for _, name := range r.DNS {
		if name != r.CommonName {
			names = append(names, name)
		}
	}
	return names
}

const (
	lowercaseLetters = "abcdefghijklmnopqrstuvwxyz"
	digits           = "0123456789"
)

func (r Request) checkDNSName(name string) error {
	if r.AllowWildcards && strings.HasPrefix(name, "*.") && strings.Count(name, ".") >= 2 && checkHostName("x"+name[1:]) == nil {
		return nil
	}
	return checkHostName(name)
}

// checkHostName validates a lowercase host name (RFC 1123 section 2.1). Labels consist of letters,
// digits and inner hyphens, with at most 63 bytes per label and 253 in total. The last label must
// not be all digits, because some software would parse the name as an IPv4 address.
func checkHostName(name string) error {
	if name == "" || len(name) > 253 {
		return fmt.Errorf("%q is not a host name of 1 to 253 characters", sanitize(name))
	}
	labels := strings.Split(name, ".")
	for _, label := range labels {
		if label == "" || len(label) > 63 || !containsOnly(label, lowercaseLetters+digits+"-") ||
			label[0] == '-' || label[len(label)-1] == '-' {
			return fmt.Errorf("%q is not a host name: use a-z, 0-9 and -, in lower case, no wildcard", sanitize(name))
		}
	}
	if containsOnly(labels[len(labels)-1], digits) {
		return fmt.Errorf("%q looks like an IP address: list it under ip", sanitize(name))
	}
	return nil
}

// containsOnly reports whether every character of s is in set.
func containsOnly(s, set string) bool { return strings.Trim(s, set) == "" }

// sanitize makes untrusted text short and printable, for use in error messages.
func sanitize(s string) string { return termsafe.ShortLine(s, 200) }
