// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
)

// violationSteps are things that happen to the host h2.
var violationSteps = map[string]func(*testing.T, *fleetFixture){
	"violates": func(t *testing.T, f *fleetFixture) { f.reportH2(t, keylimestate.Failing, true, false) },
	"fails":    func(t *testing.T, f *fleetFixture) { f.reportH2(t, keylimestate.Failing, false, false) },
	"passes":   func(t *testing.T, f *fleetFixture) { f.reportH2(t, keylimestate.Attested, false, false) },
	// The controller has added the Keylime agent with the current settings.
	"added":              func(t *testing.T, f *fleetFixture) { f.reportH2(t, keylimestate.Pending, false, true) },
	"added-and-violates": func(t *testing.T, f *fleetFixture) { f.reportH2(t, keylimestate.Failing, true, true) },
	"discovered": func(t *testing.T, f *fleetFixture) {
		machine := keylimestate.Machine{UUID: "a2", TPMID: newKeylimeUpdate(2, true, "").Binding.TPMID}
		f.reportKeylime(t, keylimestate.Report{Poll: &keylimestate.Poll{Interval: 60}, Unknown: []keylimestate.Machine{machine}})
	},
	"old-record": func(t *testing.T, f *fleetFixture) {
		const record = `{"settings":{"revision":1},"status":{"state":"failing","reason":"bad file","violation":true}}`
		must.OK(t, f.backend.storage.Put(t.Context(), &logical.StorageEntry{Key: keylimeHostPrefix + "h2", Value: []byte(record)}))
		f.dropCache()
	},

	"attest":     func(_ *testing.T, f *fleetFixture) { f.write("host/h2/keylime", map[string]any{"policy": "base"}) },
	"reset":      func(_ *testing.T, f *fleetFixture) { f.write("host/h2/keylime", map[string]any{"reset": true}) },
	"no-attest":  func(_ *testing.T, f *fleetFixture) { f.mustRequest(logical.DeleteOperation, "host/h2/keylime", nil) },
	"quarantine": func(_ *testing.T, f *fleetFixture) { f.write("host/h2/quarantine", nil) },
	"enable":     func(_ *testing.T, f *fleetFixture) { f.write("host/h2/enable", nil) },
	"new-tpm": func(_ *testing.T, f *fleetFixture) {
		f.write("host/h2/replace", map[string]any{"tpm_ids": fakeTPMID(20)})
	},
}

func (f *fleetFixture) reportH2(t *testing.T, state keylimestate.State, isViolation, isAdded bool) {
	t.Helper()
	update := newKeylimeUpdate(2, true, state)
	update.Status.Violation = isViolation
	update.Status.Reason = "bad file"
	for _, h := range f.readKeylime(t).Hosts {
		if isAdded {
			update.Binding.Revision = h.Settings.Revision
		} else if h.Binding != nil {
			update.Binding.Revision = h.Binding.Revision
		}
	}
	f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{update}})
}

func TestViolationStaysUntilLaterActionOfOperator(t *testing.T) {
	const none, open, clearing = "none", "open", "being cleared"
	for steps, want := range map[string]string{
		"attest added fails":                            none,
		"attest added violates":                         open,
		"attest added violates passes":                  open,
		"attest added violates discovered":              open,
		"attest added violates attest added passes":     open,
		"attest added violates no-attest passes":        open,
		"attest added reset violates":                   open,
		"attest added reset violates added passes":      open,
		"attest added quarantine enable violates added": open,

		"attest added violates reset":                    clearing,
		"attest added violates reset violates":           clearing,
		"attest added violates reset attest":             open,
		"attest added violates reset added":              none,
		"attest added violates reset added-and-violates": open,
		"attest added violates passes reset violates":    open,
		"attest added violates quarantine enable added":  none,
		"attest added violates passes enable added":      none,
		"attest added violates new-tpm":                  none,

		"violates passes":                   open,
		"violates passes enable":            none,
		"violates quarantine enable passes": none,
		"violates enable violates":          open,

		"old-record":              open,
		"old-record passes":       open,
		"old-record enable added": none,
	} {
		t.Run(steps, func(t *testing.T) {
			f := newFleetFixture(t, new(logical.InmemStorage))
			setUpControllerFleet(t, f)
			for step := range strings.FieldsSeq(steps) {
				violationSteps[step](t, f)
			}
			h := f.readKeylime(t).Hosts[0]
			got := none
			if h.OpenViolation() != nil {
				got = open
			} else if h.ProvenViolation() != nil {
				got = clearing
			}
			if got != want || got != none && h.ProvenViolation().Reason != "bad file" {
				t.Errorf("got %s, want %s: %+v", got, want, h.Record)
			}
		})
	}
}

func TestViolationKeepsItsFirstFiles(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	setUpControllerFleet(t, f)
	report := func(isViolation bool, want string, names ...string) {
		t.Helper()
		update := newKeylimeUpdate(2, true, keylimestate.Failing)
		update.Status.Violation = isViolation
		update.ViolatingFiles = keylimestate.NewViolatingFiles(names)
		f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{update}})
		got := ""
		if violation := f.readKeylime(t).Hosts[0].Violation; violation != nil && violation.Files != nil {
			got = strings.Join(violation.Files.Names, " ")
		}
		if got != want {
			t.Errorf("after a report of %q, the violation names %q, want %q", names, got, want)
		}
	}
	report(false, "", "/no-violation")
	report(true, "")
	report(true, "/a /b", "/a", "/b")
	report(true, "/a /b", "/invented")
	report(false, "/a /b")
	violationSteps["enable"](t, f)
	report(true, "/c", "/c")
}

func TestHourlyLimitCountsHosts(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	now := setUpControllerFleet(t, f)
	// An earlier plugin stored only the time of a quarantine.
	must.OK(t, save(t.Context(), f.backend.storage, quarantinesKey, map[string]any{"done": []any{*now}}))
	for _, n := range []int{2, 2, 2, 3, 2, 3} {
		f.wantQuarantineOutcome(fakeTPMID(n), fmt.Sprint("quarantined h", n))
		f.write(fmt.Sprintf("host/h%d/enable", n), nil)
		*now = now.Add(3 * time.Minute)
	}
	if limit := f.readKeylime(t).Quarantines; limit.Remaining != 0 || fmt.Sprint(limit.Counted) != "[h2 h3]" {
		t.Errorf("got %+v", limit)
	}
	f.wantQuarantineOutcome(fakeTPMID(4), "stopped h4")
	f.wantQuarantineOutcome(fakeTPMID(2), "stopped h2")
}
