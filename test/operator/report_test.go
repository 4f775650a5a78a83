// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// TestCommandsShowHostReports checks that a host can write its own report with the policy from
// "omen apply", and that "omen hosts", plan and apply use the report.
func TestCommandsShowHostReports(t *testing.T) {
	f := newFleet(t)
	hostReport := report.Report{Version: "v0.3.0", Document: f.StoreJoinDocument()}
	web := f.NewHost("web")
	old := f.Enrol("old", "nginx", "old.test")
	old.Renew(fleettest.PKIPath, "old.nginx", "old.test")
	writeFleet := func(names string) string {
		return writeFleetFile(t, fmt.Sprintf("[host.old]\ntpm = %q\nnginx = \"old.test\"\n[host.web]\ntpm = %q\nnginx = [%s]\n", old.ID, web.ID, names))
	}
	sendReport := func(serial string, state report.State) {
		hostReport.Certificates = []report.Certificate{{Name: "nginx", Serial: serial, State: state}}
		web.SendReport(hostReport)
	}
	file := writeFleet(`"web.test"`)
	runOmen(t, "", "apply", "-y", "-f", file).expect(0, `! web  the host has not joined yet\n  hint: run this on the host: omen-agent join https://\S+ `+hostReport.Document+" nginx\n", "no report from old")
	first := web.Renew(fleettest.PKIPath, "web.nginx", "web.test")
	sendReport(first, report.Served)
	if f.CanWrite(web.Login(), report.Path(fleettest.AuthPath, "old")) {
		t.Error("a host may write another host's report")
	}
	runOmen(t, "", "hosts").expect(0, `(?m)^web .* v0.3.0 .* nginx expires in 23h, in use$`, `(?m)^old .* unknown .* nginx expires in 23h, issued$`)
	runOmen(t, "", "hosts", "--problems").expect(0, "^$")
	runOmen(t, "", "apply", "-f", file, "--wait", "1s").expect(10, "nothing to do", "timed out after 1s waiting for old to report the new configuration\n")
	runOmen(t, "", "apply", "-f", file, "--wait", "10m", "--without", "old").expect(0)

	file = writeFleet(`"web.test", "www.test"`)
	t.Chdir(filepath.Dir(file))
	runOmen(t, "", "status").expect(10, "does not allow www.test")
	runOmen(t, "", "hosts", "--problems").expect(0, "^$") // an edit that is not applied yet is not a problem of the host
	runOmen(t, "", "apply", "-y", "-f", file).expect(0, "! web  www.test is missing from the certificate for nginx")
	runOmen(t, "", "plan", "-f", file).expect(10, "! web  www.test is missing")
	second := first
	// Renew until the second certificate expires later than the first.
	for start := time.Now().Unix(); time.Now().Unix() <= start+1; {
		second = web.Renew(fleettest.PKIPath, "web.nginx", "web.test", "www.test")
	}
	hostReport.Alarms = []report.Alarm{{Kind: "renewal", Level: "info", Since: time.Now()}, {Kind: "clock", Level: "warning", Since: time.Now().Add(-3 * time.Hour)}}
	sendReport(first, report.NotServed)
	f.Write(fleettest.AuthPath+"/host/old/quarantine", nil)
	runOmen(t, "", "hosts", "--problems").expect(10, "^old +The host is quarantined.\nweb +.*nginx is not in use.*nginx was issued, but not installed.*the alarm clock for the last 3h00m.\n$")
	runOmen(t, "", "host", "web").expect(0, "serial number "+first+`, not in use \(a newer one is issued but not installed\)`, "omen-agent status")

	hostReport.Alarms = nil
	sendReport(first, report.Served)
	runOmen(t, "", "host", "--json", "web").expect(0, `"issued_not_installed": ?"[0-9a-f:]+"`)
	runOmen(t, "", "hosts", "--json").expect(0, `"issued_not_installed": ?"[0-9a-f:]+"`)
	sendReport(second, report.Served)
	runOmen(t, "", "plan", "-f", file).expect(0, "^nothing to do", "! old  the host is quarantined")
	runOmen(t, "", "hosts", "--problems", "web").expect(0, "^$")
	setenv(t, "BAO_ADDR", "https://"+startClosingListener(t))
	runOmen(t, "", "hosts", "--problems").expect(4, "omen: error: ")
}
