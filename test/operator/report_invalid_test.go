// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// reportServed stores a report in which the host claims to serve the certificate with the given
// serial number.
func reportServed(f *fleettest.Fleet, host, document, name, serial string) {
	certificate := map[string]any{"name": name, "serial": serial, "state": report.Served}
	f.Write(report.Path(fleettest.AuthPath, host), map[string]any{"version": "v0.3.0", "join_document": document, "certificates": []any{certificate}})
}

func TestReportedSerialMustBelongToHost(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	document := f.StoreJoinDocument()
	a := f.Enrol("a", "nginx", "a.test", "old.test", "www.test")
	b := f.Enrol("b", "nginx", "b.test", "www.test")
	ownSerial := a.Renew(fleettest.PKIPath, "a.nginx", "a.test", "old.test")
	f.WritePKIRole(fleettest.PKIPath, "a.nginx", []string{"a.test", "www.test"}, nil)
	for name, serial := range map[string]string{
		"the path of the CA":                                   "ca",
		"the serial number of the CA":                          fmt.Sprint(f.Write(fleettest.PKIPath+"/root/rotate/internal", map[string]any{"common_name": "Root", "key_type": "ec"})["serial_number"]),
		"the serial number of another host":                    b.Renew(fleettest.PKIPath, "b.nginx", "b.test"),
		"the serial number of another host with a shared name": b.Renew(fleettest.PKIPath, "b.nginx", "www.test", "b.test"),
	} {
		t.Run(name, func(t *testing.T) {
			reportServed(f, "a", document, "nginx", serial)
			runOmen(t, "", "hosts", "--problems", "a").expect(10, "nginx has no valid certificate")
		})
	}
	reportServed(f, "a", document, "nginx", ownSerial) // the certificate still has a name that the role no longer allows
	runOmen(t, "", "hosts", "a").expect(0, "nginx expires in 23h, in use")
}

func TestForgedReportCannotHideDrift(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	document := f.StoreJoinDocument()
	a := f.NewHost("a")
	b := f.NewHost("b")
	file := func(names string) string {
		return writeFleetFile(t, fmt.Sprintf("[host.a]\ntpm = %q\nnginx = [%s]\n[host.b]\ntpm = %q\nnginx = \"b.test\"\n", a.ID, names, b.ID))
	}
	runOmen(t, "", "apply", "-y", "-f", file(`"a.test"`)).expect(0)
	serial := a.Renew(fleettest.PKIPath, "a.nginx", "a.test")
	b.Login()
	reportServed(f, "a", document, "nginx", serial)
	reportServed(f, "b", document, "tenant", serial) // tenant certificates are looked up in the Keylime clients' mount
	runOmen(t, "", "apply", "-y", "-f", file(`"a.test", "www.test"`)).expect(0, "! a  www.test is missing from the certificate")
}

func TestReportRejectsInvalidTimeZone(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.Enrol("a", "nginx", "a.test")
	for _, since := range []string{"2026-01-01T00:00:00+24:00", "2026-01-01T00:00:00-23:60"} {
		bao := connect(t).FindMounts()
		alarm := map[string]any{"kind": "clock", "level": "critical", "since": since}
		bao.Apply(openbao.Write(report.Path(fleettest.AuthPath, "a"), openbao.Fields{"version": "v0.3.0", "alarms": []any{alarm}}))
		if want := fmt.Sprintf("HTTP %d: report has an unknown field, or a field of the wrong type", http.StatusBadRequest); !strings.Contains(fmt.Sprint(bao.Err()), want) {
			t.Errorf("%s: %v", since, bao.Err())
		}
	}
}
