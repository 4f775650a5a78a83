// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"crypto/x509"
	"net"
	"testing"
)

func TestServerNamePrefersExactNameToWildcard(t *testing.T) {
	for want, names := range map[string][]string{
		"web.test":             {"*.apps.test", "web.test"},
		"omen-probe.apps.test": {"*.apps.test"},
		"192.0.2.1":            nil,
	} {
		leaf := &x509.Certificate{DNSNames: names, IPAddresses: []net.IP{net.IPv4(192, 0, 2, 1)}}
		if got, err := serverName(leaf); got != want || err != nil || leaf.VerifyHostname(got) != nil {
			t.Errorf("%q: got %q, %v", names, got, err)
		}
	}
}
