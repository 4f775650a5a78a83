// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// A Keylime agent's certificate has IP addresses, which OpenBao's certificate list omits.
func TestStatusNeedsFourRequestsForHostWithKeylime(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	digest := f.StoreJoinDocument()
	tables := fmt.Sprintf("[host.keylime]\ntpm = %q\naddress = %[2]q\nverifier = %[2]q\nregistrar = %[2]q\ntenant = %[2]q\n", f.NewHost("keylime").ID, "keylime.example.test")
	var hosts []*fleettest.Host
	for _, name := range numbered("web%d", 3) {
		hosts = append(hosts, f.NewHost(name))
	}
	join := func(hosts []*fleettest.Host, loopback ...string) {
		for _, h := range hosts {
			tables += fmt.Sprintf("[host.%s]\ntpm = %q\naddress = %[3]q\nnginx = %[3]q\nagent = %[3]q\nattest = true\n", h.Name, h.ID, h.Name+".example.test")
		}
		runOmenLine(t, "apply -y -f "+writeFleetFile(t, tables)).expect(0)
		for _, h := range hosts {
			name := h.Name + ".example.test"
			h.SendReport(report.Report{Version: "0.3.0", Document: digest, Certificates: []report.Certificate{
				{Name: "nginx", Serial: h.Renew(fleettest.PKIPath, h.Name+".nginx", name), State: report.Served},
				{Name: "agent", Serial: h.Renew(fleettest.PKIPath, h.Name+".agent", append([]string{name}, loopback...)...), State: report.Served},
			}})
		}
	}

	join(hosts[:1], "localhost", "127.0.0.1", "::1")
	got, before := runAndCount(t, "omen status", "/")
	got.expectAbsent("lacks")

	join(hosts[1:], "localhost", "127.0.0.1")
	got, after := runAndCount(t, "omen status", "/")
	got.expect(10, "agent.* lacks ::1")
	if want := 4 * len(hosts[1:]); after-before != want {
		t.Errorf("got %d more requests, want %d: each new host's two roles, identity and agent certificate", after-before, want)
	}
}
