// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// The operator accepts a rejected boot state, first through a baseline and then through the host's
// own record.
func TestPromoteAcceptsRejectedBoot(t *testing.T) {
	f, bao := newTestFleet(t)
	web := f.Enrol("web", "nginx", "web.example.test")
	checkRejected := func(reason string, opts admin.PromoteOptions) {
		t.Helper()
		if p, _ := admin.Promote(bao.Child(), []string{"web"}, opts); p.Err() == nil {
			t.Errorf("%s: %+v", reason, p.Steps)
		}
	}
	updateRole := func(fields map[string]any) { f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, fields) }
	promote := func(opts admin.PromoteOptions) {
		t.Helper()
		p, boots := admin.Promote(bao, []string{"web"}, opts)
		b := boots["web"]
		must.OK(t, p.Err())
		if len(p.Steps) != 1 || b.StateID == "" {
			t.Errorf("%+v of %+v", p.Steps, b)
		}
		must.OK(t, p.Execute())
	}
	web.Login()
	checkRejected("no boot verdict", admin.PromoteOptions{})
	updateRole(map[string]any{"secure_boot": "monitor"})
	web.Login()
	checkRejected("no baseline", admin.PromoteOptions{})
	checkRejected("another role", admin.PromoteOptions{Role: "other", Baseline: "fleet"})
	promote(admin.PromoteOptions{Baseline: "fleet", TTL: time.Hour})

	updateRole(map[string]any{"baselines": "fleet", "pcr_values": "enforce"})
	web.Login()
	changeBootState := func() {
		t.Helper()
		web.TPM.Reset()
		must.OK(t, web.TPM.Extend(0x000b, 4, make([]byte, 32)))
		checkLoginRejected(t, web, attest.RuleBootPolicy)
	}
	changeBootState()
	promote(admin.PromoteOptions{})
	web.Login()

	boots := bao.BootVerdicts("web")
	must.OK(t, bao.Err())
	f.Write(fleettest.AuthPath+"/host/web", map[string]any{"pcr_digests": boots[0].State.PCRDigest})
	updateRole(map[string]any{"baselines": "", "pcr_values": "off"})
	web.Login()
	changeBootState()
	promote(admin.PromoteOptions{})
	web.Login()
	if p, _ := admin.Promote(bao.Child(), []string{"web"}, admin.PromoteOptions{}); p.Err() != nil || len(p.Steps) > 0 {
		t.Errorf("again: %+v, %v", p, p.Err())
	}
	updateRole(map[string]any{"baselines": "fleet,other", "secure_boot": "monitor"})
}

// All-zero PCRs must not be promoted, either into a baseline or into the host's record.
func TestPromoteRejectsUnmeasuredBoot(t *testing.T) {
	f, bao := newTestFleet(t)
	web := f.Enrol("web", "nginx", "web.example.test")
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"secure_boot": "monitor"})
	web.ClearPCRs()
	web.Login()
	for _, opts := range []admin.PromoteOptions{{}, {Baseline: "fleet"}} {
		if p, _ := admin.Promote(bao.Child(), []string{"web"}, opts); p.Err() == nil || !strings.Contains(p.Err().Error(), "all zero") {
			t.Errorf("%+v: %v", opts, p.Err())
		}
	}
}
