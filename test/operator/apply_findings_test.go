// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
)

func TestDriftHidesNoProblemInApply(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	web := f.NewHost("web")
	r := report.Report{Version: "v0.3.0", Document: f.StoreJoinDocument()}
	apply := "apply -y -f " + writeFleetFile(t, fmt.Sprintf("[host.web]\ntpm = %q\nnginx = \"web.test\"\nredis = \"cache.test\"\n", web.ID))
	runOmenLine(t, apply).expect(0)

	const role = fleettest.PKIPath + "/roles/web.nginx"
	before := f.Read(role)
	f.Patch(role, map[string]any{"not_before_duration": "23h", "ttl": "1h"}) // for a certificate in its last hour
	r.Certificates = []report.Certificate{
		{Name: "nginx", Serial: web.Renew(fleettest.PKIPath, "web.nginx", "web.test"), State: report.NotServed, Observed: string(observed.NotInUse)},
		{Name: "redis", Serial: web.Renew(fleettest.PKIPath, "web.redis", "cache.test"), State: report.NotServed, Observed: string(observed.Stopped)},
	}
	f.Patch(role, map[string]any{"not_before_duration": before["not_before_duration"], "ttl": before["ttl"]})
	r.Alarms = []report.Alarm{{Kind: alarm.KindExpiry, Level: alarm.Critical.String(), Since: time.Now()}}
	web.SendReport(r)
	f.Write(fleettest.AuthPath+"/host/web", map[string]any{"pcr_digests": []string{strings.Repeat("ab", 32)}})
	if token, _ := web.TryLogin(); token != "" {
		t.Fatal("the login was accepted")
	}

	got := runOmenLine(t, apply)
	got.expect(0, "redis .* is not running", "nginx is not using its certificate", "nginx expires in", "last login was refused")
	got.expectAbsent("nginx is not in use") // the drift has shown that problem
}
