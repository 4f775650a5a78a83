// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/report"
)

func TestUnstoredCertificateIsListedUnlessExpired(t *testing.T) {
	for _, test := range []struct {
		name, role string
		hours      int64
		wantListed bool
	}{
		{name: "expired", role: "nginx", hours: 24},
		{name: "still valid", role: "nginx", hours: 200, wantListed: true},
		{name: "unknown lifetime", role: "nginx", wantListed: true},
		{name: "pruned role", role: "apache", hours: 24, wantListed: true},
	} {
		h := &snapshot.Host{
			Name: "web", LastSeen: time.Now().Add(-100 * time.Hour),
			Certificates: []*snapshot.Certificate{{Name: test.role, PKIRole: &pkirole.Role{MaxTTL: test.hours * 3600}}},
		}
		var r Revocation
		r.describeUnstored(&snapshot.Search{Hosts: []*snapshot.Host{h}, NotFound: map[string][]report.Certificate{"web": {{Name: "nginx", Serial: "01:02"}}}})
		if r.IsIncomplete() != test.wantListed {
			t.Errorf("%s: %+v", test.name, r)
		}
	}
}
