// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
)

// Audience is the canonical name of one mount at one dialled address:
//
//	https://host:port|namespace/|auth/mount
//
// Scheme and host are lower case, the port is explicit, an IPv6 address stands
// in brackets, the root namespace is empty. In a namespace, what is no printable ASCII, and
// any of "%,|", is escaped as in a URL. A quote is bound to it, so that one
// server cannot pass a host's proof on to another.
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
	if namespace = strings.Trim(namespace, "/"); namespace != "" {
		namespace += "/"
	}
	mount = strings.Trim(mount, "/")
	if !strings.HasPrefix(mount, "auth/") || strings.Contains(mount, "|") {
		return "", errors.New("mount must have the form auth/<path>")
	}
	host := net.JoinHostPort(strings.ToLower(u.Hostname()), port)
	return "https://" + host + "|" + escapeNamespace(namespace) + "|" + mount, nil
}

// escapeNamespace keeps a namespace apart from what stands around it, in an audience and in a list
// of them.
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
