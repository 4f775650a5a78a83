// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// omen says of hosts what they report, by the policy that it has written for them.
func TestReports(t *testing.T) {
	f := server.New(t)
	said := report.Report{Version: "v0.3.0", Document: f.Ready()}
	web, old := f.Host("web"), f.Enrol("old", "nginx", "old.test")
	old.Renew(fleettest.PKI, "old.nginx", "old.test")
	hosts := func(names string) string {
		return fleetFile(t, fmt.Sprintf("[host.old]\ntpm = %q\nnginx = \"old.test\"\n[host.web]\ntpm = %q\nnginx = [%s]\n", old.ID, web.ID, names))
	}
	reports := func(serial string, state report.State) {
		said.Certificates = []report.Certificate{{Name: "nginx", Serial: serial, State: state}}
		web.Report(said)
	}
	file := hosts(`"web.test"`)
	types(t, "", "apply", "-y", "-f", file).ends(0, `! web  has not joined: run there: omen-agent join https://\S+ `+said.Document+" nginx\n", "no report from old")
	first := web.Renew(fleettest.PKI, "web.nginx", "web.test")
	reports(first, report.Served)
	if f.May(web.LogIn(), report.Path(fleettest.Auth, "old")) {
		t.Error("a host may write the report of another")
	}
	types(t, "", "hosts").ends(0, `(?m)^web .* v0.3.0 .* nginx ends in 23h, served$`, `(?m)^old .* unknown .* nginx ends in 23h, as issued$`)
	types(t, "", "hosts", "--problems").ends(0, "^$")
	types(t, "", "apply", "-f", file, "--wait", "1s").ends(10, "nothing to do", "as the fleet file says after 1s: old\n")
	types(t, "", "apply", "-f", file, "--wait", "10m", "--without", "old").ends(0)

	file = hosts(`"web.test", "www.test"`)
	types(t, "", "apply", "-y", "-f", file).ends(0, "! web  has no www.test in its certificate for nginx")
	types(t, "", "plan", "-f", file).ends(10, "! web  has no www.test")
	second := first
	for began := time.Now().Unix(); time.Now().Unix() <= began+1; { // one that ends later than the first
		second = web.Renew(fleettest.PKI, "web.nginx", "web.test", "www.test")
	}
	said.Alarms = []report.Alarm{{Kind: "renewal", Level: "info", Since: time.Now()}, {Kind: "clock", Level: "warning", Since: time.Now().Add(-3 * time.Hour)}}
	reports(first, report.NotServed)
	f.Write(fleettest.Auth+"/host/old/quarantine", nil)
	types(t, "", "hosts", "--problems").ends(10, "^old +The host is quarantined.\nweb +.*nginx is not served.*nginx was issued, but not installed.*the alarm clock for 3h00m.\n$")
	types(t, "", "host", "web").ends(0, "serial number "+first+", not served, a later one is issued, not installed", "omen-agent status")

	said.Alarms = nil
	reports(second, report.Served)
	types(t, "", "plan", "-f", file).ends(0, "^nothing to do", "! old  is quarantined")
	types(t, "", "hosts", "--problems", "web").ends(0, "^$")
	t.Setenv("BAO_ADDR", "https://"+hangsUp(t))
	types(t, "", "hosts", "--problems").ends(4, "omen: error: ")
}
