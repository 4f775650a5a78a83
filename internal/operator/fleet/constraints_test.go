// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"crypto/x509"
	"net"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestNameConstraints(t *testing.T) {
	_, network, err := net.ParseCIDR("10.0.0.0/8")
	must.OK(t, err)
	dnsCA := &x509.Certificate{PermittedDNSDomains: []string{"example.test"}, ExcludedDNSDomains: []string{".secret.example.test"}}
	ipCA := &x509.Certificate{PermittedIPRanges: []*net.IPNet{network}}
	for name, want := range map[string]bool{
		"example.test": true, "a.example.test": true, "myexample.test": false, "secret.example.test": true, "a.secret.example.test": false,
		"10.1.2.3": true, "192.0.2.1": false, "fd00::1": false,
	} {
		if got := ConstraintsAllow([]*x509.Certificate{dnsCA, ipCA}, name); got != want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
