// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"crypto/x509"
	"testing"
)

// A request for BothAuth must be answered with both usages, in either order.
func TestVerifyBothAuthUsage(t *testing.T) {
	server, client := x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth
	for _, tc := range []struct {
		usages []x509.ExtKeyUsage
		wantOK bool
	}{{[]x509.ExtKeyUsage{server, client}, true}, {[]x509.ExtKeyUsage{client, server}, true}, {[]x509.ExtKeyUsage{server}, false}, {[]x509.ExtKeyUsage{client, client}, false}, {nil, false}} {
		f := newFixture(t)
		f.request.Usage = BothAuth
		f.leaf.ExtKeyUsage = tc.usages
		if _, err := f.verify(t); (err == nil) != tc.wantOK {
			t.Errorf("%v: %v", tc.usages, err)
		}
	}
}
