// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// OpenBao's certificate list shows only five names per certificate, but the name that identifies
// the host may be the sixth.
func TestRevokeWithManyNames(t *testing.T) {
	f, bao := newTestFleet(t)
	names := func(host string) []string {
		return strings.Fields("a.test b.test c.test d.test e.test " + host + ".test")
	}
	f.Enrol("web2", "nginx", names("web2")...).Login()
	f.Enrol("web1", "nginx", names("web1")...).Renew(fleettest.PKIPath, "web1.nginx", names("web1")...)
	if c := snapshot.DescribeHost(bao, "web2", false).Certificates[0]; c.MayBeValid() {
		t.Errorf("web2 has %+v", c)
	}
	if r, err := revokeHost(bao, "web1"); err != nil || len(r.Revoked) != 1 {
		t.Errorf("%+v, %v", r, err)
	}
}
