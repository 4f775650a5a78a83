// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
)

// Audience returns the canonical name of an auth mount at the address that the host dialed:
//
//	https://host:port|namespace/|auth/mount
//
// The scheme and host are in lower case, the port is explicit, an IPv6 address is enclosed in
// brackets, and the root namespace is empty. In the namespace, spaces, bytes that are not printable
// ASCII, and the characters "%,|" are percent-encoded.
//
// Every quote is bound to an audience, so that one server cannot relay a host's proof to another.
func Audience(address, namespace, mount string) (string, error) {
	u, err := url.Parse(address)
	if err != nil {
		return "", fmt.Errorf("address: %w", err)
	}
	if !strings.EqualFold(u.Scheme, "https") || u.Hostname() == "" {
		return "", errors.New("address must have the form https://host[:port]")
	}
	if u.User != nil || u.RawQuery != "" || u.Fragment != "" || strings.Trim(u.Path, "/") != "" {
		return "", errors.New("address must only have scheme, host and port")
	}
	port := u.Port()
	if port == "" {
		port = "443"
	}
	namespace = strings.Trim(namespace, "/")
	if namespace != "" {
		namespace += "/"
	}
	mount = strings.Trim(mount, "/")
	if !strings.HasPrefix(mount, "auth/") || strings.Contains(mount, "|") {
		return "", errors.New("mount must have the form auth/<path>")
	}
	host := net.JoinHostPort(strings.ToLower(u.Hostname()), port)
	return "https://" + host + "|" + escapeNamespace(namespace) + "|" + mount, nil
}

// escapeNamespace percent-encodes the bytes of namespace that are not visible ASCII, or that could
// be mistaken for a delimiter within an audience or in a list of audiences.
func escapeNamespace(namespace string) string {
	var out strings.Builder
	for _, b := range []byte(namespace) {
		if b <= ' ' || b > '~' || strings.IndexByte("%,|", b) >= 0 {
			fmt.Fprintf(&out, "%%%02X", b)
		} else {
			out.WriteByte(b)
		}
	}
	return out.String()
}
