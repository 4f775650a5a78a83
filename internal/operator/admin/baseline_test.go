// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// A boot that is refused is accepted by the operator: for a fleet by its baseline, for one
// host by its own record.
func TestPromote(t *testing.T) {
	made, f := open(t)
	web := made.Enrol("web", "nginx", "web.example.test")
	refuse := func(why string, how Promotion) {
		t.Helper()
		if p, _ := Promote(f.Try(), "web", how); p.Err() == nil {
			t.Errorf("%s: %+v", why, p.Steps)
		}
	}
	role := func(fields map[string]any) { made.Write(fleettest.Auth+"/role/"+fleettest.Role, fields) }
	promote := func(how Promotion) {
		t.Helper()
		p, b := Promote(f, "web", how)
		must.OK(t, p.Err())
		if len(p.Steps) != 1 || b.StateID == "" {
			t.Errorf("%+v of %+v", p.Steps, b)
		}
		must.OK(t, p.Do())
	}
	web.LogIn()
	refuse("nothing judged it", Promotion{})
	role(map[string]any{"secure_boot": "monitor"})
	web.LogIn()
	refuse("no baseline", Promotion{})
	refuse("another role", Promotion{Role: "other", Baseline: "fleet"})
	promote(Promotion{Baseline: "fleet", TTL: time.Hour})

	role(map[string]any{"baselines": "fleet", "pcr_values": "enforce"})
	web.LogIn()
	move := func() {
		t.Helper()
		web.TPM.Reset()
		must.OK(t, web.TPM.Extend(0x000b, 4, make([]byte, 32)))
		refusedBy(t, web, attest.RuleBootPolicy)
	}
	move()
	promote(Promotion{})
	web.LogIn()

	boots, err := f.Boots("web"), f.Err()
	must.OK(t, err)
	made.Write(fleettest.Auth+"/host/web", map[string]any{"pcr_digests": boots[0].State.PCRDigest})
	role(map[string]any{"baselines": "", "pcr_values": "off"})
	web.LogIn()
	move()
	promote(Promotion{})
	web.LogIn()
	if p, _ := Promote(f.Try(), "web", Promotion{}); p.Err() != nil || len(p.Steps) > 0 {
		t.Errorf("again: %+v, %v", p, p.Err())
	}
	role(map[string]any{"baselines": "fleet,other", "secure_boot": "monitor"})
}

// What a firmware left at zero is accepted for nobody, by a baseline or for one host.
func TestPromoteWhatWasNotMeasured(t *testing.T) {
	made, f := open(t)
	web := made.Enrol("web", "nginx", "web.example.test")
	made.Write(fleettest.Auth+"/role/"+fleettest.Role, map[string]any{"secure_boot": "monitor"})
	web.Unmeasure()
	web.LogIn()
	for _, how := range []Promotion{{}, {Baseline: "fleet"}} {
		if p, _ := Promote(f.Try(), "web", how); p.Err() == nil || !strings.Contains(p.Err().Error(), "all zero") {
			t.Errorf("%+v: %v", how, p.Err())
		}
	}
}
