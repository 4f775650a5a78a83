// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"funlab.casa/omen/internal/shared/report"
)

const formerPollerNote = `(?s)tenant still reports on Keylime.*Add an empty table \[host\.tenant\]`

// moveTenant gives the tenant's role to a new host, and deletes the old host's table.
func (f *keylimeFleet) moveTenant() (hosts string) {
	f.tenant.SendReport(report.Report{Version: "0.3.0"})
	hosts = strings.Replace(f.hosts, "[host.tenant]", "[host.successor]", 1)
	hosts = strings.Replace(hosts, string(f.tenant.ID), string(f.NewHost("successor").ID), 1)
	hosts = strings.Replace(hosts, "tenant.example.test", "successor.example.test", 1)
	f.file = writeFleetFile(f.t, hosts)
	return hosts
}

func TestUnlistedHostThatStillReportsOnKeylimeIsNamed(t *testing.T) {
	t.Parallel()
	f := newKeylimeFleet(t)
	hosts := f.moveTenant()
	f.omen("plan").expect(10, formerPollerNote)
	applied := f.omen("apply -y")
	applied.expect(0)
	if !strings.Contains(applied.stdout, "still reports on Keylime") {
		t.Errorf("the end of the apply lacks the note:\n%s", applied.stdout)
	}
	f.omen("apply -y").expect(0, formerPollerNote)
	f.omen("plan node").expect(10, formerPollerNote)
	f.omen("status").expect(10, `tenant +problem +`+formerPollerNote)

	f.file = writeFleetFile(t, hosts+fmt.Sprintf("[host.tenant]\ntpm = %q\n", f.tenant.ID))
	for _, command := range []string{"apply -y", "plan", "status"} {
		f.omen(command).expectAbsent("still reports")
	}
	if f.tenant.Post("auth/tpm/keylime", []byte("{}")) == nil {
		t.Error("the former poller may still report")
	}
}

func TestNamedPlanReadsOnlyPoliciesOfPossibleFormerPollers(t *testing.T) {
	t.Parallel()
	f := newKeylimeFleet(t)
	f.Enrol("unreported", "nginx", "unreported.example.test")
	f.moveTenant()
	f.omen("apply -y").expect(0)

	var otherReads atomic.Int32
	forward := openBaoProxy(t)
	counter := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isNeeded := strings.HasSuffix(r.URL.Path, "/omen-host-node") || strings.HasSuffix(r.URL.Path, "/omen-host-tenant")
		if strings.Contains(r.URL.Path, "/sys/policies/") && !isNeeded {
			otherReads.Add(1)
		}
		forward.ServeHTTP(w, r)
	})
	runThroughProxy(t, counter, "omen plan node --file "+f.file).expect(10, formerPollerNote)
	if n := otherReads.Load(); n != 0 {
		t.Errorf("the plan has read %d other policies", n)
	}
}
