// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"crypto/x509"
	"testing"
)

// Only a server that is not a Keylime component may have both serverAuth and clientAuth.
func TestMatchesUsage(t *testing.T) {
	server, client := x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth
	general := func(usage x509.ExtKeyUsage) Profile { return Profile{Name: "general", Usage: usage} }
	verifier, _ := Find(Verifier)
	for _, tc := range []struct {
		profile Profile
		usages  []x509.ExtKeyUsage
		want    bool
	}{
		{verifier, []x509.ExtKeyUsage{server}, true}, {verifier, []x509.ExtKeyUsage{server, client}, false}, {verifier, nil, false},
		{verifier, []x509.ExtKeyUsage{server, server}, false}, {general(server), []x509.ExtKeyUsage{client, server}, true},
		{general(server), []x509.ExtKeyUsage{server, x509.ExtKeyUsageCodeSigning}, false}, {general(server), []x509.ExtKeyUsage{client}, false},
		{general(client), []x509.ExtKeyUsage{client}, true}, {general(client), []x509.ExtKeyUsage{server, client}, false},
	} {
		if got := tc.profile.MatchesUsage(&x509.Certificate{ExtKeyUsage: tc.usages}); got != tc.want {
			t.Errorf("%s, %v: %v", tc.profile.Name, tc.usages, got)
		}
	}
}
