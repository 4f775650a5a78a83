// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
)

func convertViaJSON[T any](t *testing.T, value any) (converted T) {
	t.Helper()
	text, err := json.Marshal(value)
	must.OK(t, err)
	must.OK(t, json.Unmarshal(text, &converted))
	return converted
}

func (f *fleetFixture) readKeylime(t *testing.T) *keylimestate.Fleet {
	t.Helper()
	all, err := keylimestate.ReadFleet(func(after string) (*keylimestate.Fleet, error) {
		resp, err := f.request(logical.ReadOperation, "keylime", map[string]any{"after": after})
		if err != nil {
			return nil, err
		}
		return convertViaJSON[*keylimestate.Fleet](t, resp.Data), nil
	})
	must.OK(t, err)
	return all
}

func (f *fleetFixture) reportKeylime(t *testing.T, r keylimestate.Report) any {
	t.Helper()
	return f.write("keylime", convertViaJSON[map[string]any](t, r)).Data["discovered"]
}

// newKeylimeUpdate returns an update that binds the host hN to the Keylime agent aN, in the given
// state.
func newKeylimeUpdate(n int, managed bool, state keylimestate.State) keylimestate.Update {
	return keylimestate.Update{
		Host:    fmt.Sprint("h", n),
		Binding: &keylimestate.Binding{UUID: fmt.Sprint("a", n), TPMID: attest.TPMID(fakeTPMID(n)), AK: strings.Repeat("0", 64), Managed: managed},
		Status:  keylimestate.Status{State: state},
	}
}

func TestKeylimeRecordsTrackHostChanges(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		setUpControllerFleet(t, f)
		f.write("host/h4/keylime", map[string]any{"policy": "base"})
		f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{
			newKeylimeUpdate(2, true, keylimestate.Attested), newKeylimeUpdate(3, false, keylimestate.Attested), newKeylimeUpdate(4, true, keylimestate.Attested), newKeylimeUpdate(5, true, keylimestate.Attested),
		}})
		for _, name := range []string{"h2", "h3"} {
			_, err := f.request(logical.DeleteOperation, "host/"+name, nil)
			must.OK(t, err)
		}
		f.write("host/h4/replace", map[string]any{"tpm_ids": fakeTPMID(40)})
		f.write("host/h5/rename", map[string]any{"to": "renamed"})
		// A report from a controller that has not seen these changes must not undo them. It must
		// not remove the renamed host's Keylime agent either.
		f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{newKeylimeUpdate(3, false, keylimestate.Failing), newKeylimeUpdate(4, true, keylimestate.Failing), newKeylimeUpdate(5, true, keylimestate.Failing)}})

		all := f.readKeylime(t)
		var got []string
		for _, h := range all.Hosts {
			got = append(got, fmt.Sprint(h.Name, ":", h.Status.State, ":", h.NeedsAdd()))
		}
		for _, b := range all.Removals {
			got = append(got, "remove "+b.UUID)
		}
		if want := "h4::true, renamed:attested:false, remove a2, remove a4"; strings.Join(got, ", ") != want {
			t.Errorf("got %q, want %q", got, want)
		}
		f.reportKeylime(t, keylimestate.Report{Removed: []string{"a2", "a4"}})
		if remaining := f.readKeylime(t).Removals; len(remaining) > 0 {
			t.Errorf("removals left: %v", remaining)
		}
	})
}

func TestEnableResetsFailedAttestation(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	setUpControllerFleet(t, f)
	for n, state := range map[int]keylimestate.State{2: keylimestate.Failing, 3: keylimestate.Attested, 4: keylimestate.Failing} {
		f.write(fmt.Sprintf("host/h%d/keylime", n), map[string]any{"policy": "base"})
		f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{newKeylimeUpdate(n, true, state)}})
	}
	before := f.readKeylime(t).Hosts
	f.write("host/h2/quarantine", nil)
	f.write("host/h3/quarantine", nil)
	for _, h := range before {
		f.write("host/"+h.Name+"/enable", nil)
	}
	for i, h := range f.readKeylime(t).Hosts {
		if want := h.Name != "h3"; h.Settings.Reset != want || (h.Settings.Revision != before[i].Settings.Revision) != want {
			t.Errorf("%s: %+v", h.Name, h.Settings)
		}
	}
}

// Omen does not add the agent of a host without settings, so there is nothing to reset.
func TestEnableLeavesFailureOfUnmanagedAgent(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	setUpControllerFleet(t, f)
	f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{newKeylimeUpdate(2, false, keylimestate.Failing)}})
	f.write("host/h2/quarantine", nil)
	f.write("host/h2/enable", nil)
	if h := f.readKeylime(t).Hosts[0]; h.Settings != nil || h.Status.State != keylimestate.Failing {
		t.Errorf("got %+v", h)
	}
}

func TestKeylimePollGoesStale(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	now := setUpControllerFleet(t, f)
	machines := []keylimestate.Machine{
		{UUID: "known", TPMID: attest.TPMID(fakeTPMID(2))},
		{UUID: "stranger", TPMID: attest.TPMID(fakeTPMID(9))},
		{UUID: "odd-key"},
	}
	if discovered := f.reportKeylime(t, keylimestate.Report{Poll: &keylimestate.Poll{Interval: 60, By: "forged"}, Unknown: machines}); discovered != 1 {
		t.Errorf("discovered %v hosts", discovered)
	}
	*now = now.Add(5 * time.Minute)
	if all := f.readKeylime(t); !all.Poll.IsCurrent() || all.Poll.By != "h1" || len(all.Hosts) != 1 || len(all.Unknown) != 2 {
		t.Errorf("got %+v with %+v", all, all.Poll)
	}
	*now = now.Add(time.Second)
	if f.readKeylime(t).Poll.IsCurrent() {
		t.Error("the poll is still current")
	}
}

func TestInvalidKeylimeWritesChangeNothing(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	setUpControllerFleet(t, f)
	f.write("host/h6/quarantine", nil)
	before := f.snapshot()
	for _, tc := range []struct{ caller, path, body, want string }{
		{fakeTPMID(1), "host/nobody/keylime", `{}`, "host does not exist"},
		{fakeTPMID(1), "host/h2/keylime", `{"policy": "../agents", "address": "a b"}`, "invalid address, policy"},
		{fakeTPMID(1), "keylime", `{"hosts": [{"host": "h2", "settings": {}, "status": {"state": "attested"}}]}`, "unknown field"},
		{fakeTPMID(1), "keylime", `{"hosts": [{"host": "h2", "status": {"state": "fine"}}]}`, "invalid state"},
		{fakeTPMID(1), "keylime", `{"hosts": [{"host": "h2", "status": {"state": "failing", "uuid": "a; reboot"}}]}`, "invalid uuid"},
		{fakeTPMID(1), "keylime", `{"hosts": [{"host": "h2", "Status": {"state": "attested"}}]}`, "unknown field"},
		{fakeTPMID(1), "keylime", `{"removed": [".."]}`, "invalid removed"},
		{fakeTPMID(1), "keylime", `{"poll": {"interval": 999999}}`, "invalid poll"},
		{fakeTPMID(1), "keylime", `{"poll": {"interval": 60, "error": "` + strings.Repeat("e", keylimestate.MaxReportSize) + `"}}`, "longer than"},
		{fakeTPMID(6), "keylime", `{"poll": {"interval": 60}}`, "does not belong to an active host"},
		{"an operator", "keylime", `{"poll": {"interval": 60}}`, "does not belong to an active host"},
	} {
		f.setCaller(tc.caller)
		resp, err := f.request(logical.UpdateOperation, tc.path, convertViaJSON[map[string]any](t, json.RawMessage(tc.body)))
		if got := fmt.Sprint(err, resp.Error()); !strings.Contains(got, tc.want) {
			t.Errorf("%.80s: got %s, want %s", tc.body, got, tc.want)
		}
	}
	f.wantStorageUnchanged(before)
}

func TestKeylimeHostsAreReadInPages(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	setUpControllerFleet(t, f)
	const hosts = 240
	for n := 100; n < 100+hosts; n++ {
		f.write(fmt.Sprint("host/h", n), map[string]any{"tpm_ids": fakeTPMID(n), "roles": "allow-list"})
		update := newKeylimeUpdate(n, true, keylimestate.Attested)
		update.Binding.ManualPolicies.TPM = `"` + strings.Repeat("0", keylimestate.MaxTPMPolicySize-2) + `"`
		f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{update}})
	}
	if next := f.read("keylime")["next"]; next == "" || len(f.readKeylime(t).Hosts) != hosts {
		t.Errorf("next is %q, and all pages have %d hosts", next, len(f.readKeylime(t).Hosts))
	}
}

func TestOnlyIssuedRevisionCountsAsApplied(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	setUpControllerFleet(t, f)
	f.write("host/h2/keylime", map[string]any{"policy": "base", "reset": true})
	issued := f.readKeylime(t).Hosts[0].Settings.Revision
	for _, revision := range []int64{1e18, issued + 1, issued} {
		update := newKeylimeUpdate(2, true, keylimestate.Attested)
		update.Binding.Revision = revision
		f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{update}})
		h := f.readKeylime(t).Hosts[0]
		if pending := revision != issued; h.Binding.Revision > issued || h.NeedsAdd() != pending || h.Settings.Reset != pending {
			t.Errorf("%d: settings %+v, binding %+v", revision, h.Settings, h.Binding)
		}
	}
}

func TestReplacingTPMKeepsPoliciesAndServerMark(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	setUpControllerFleet(t, f)
	f.write("host/h2/keylime-server", map[string]any{"server": true})
	update := newKeylimeUpdate(2, true, keylimestate.Attested)
	update.Binding.ManualPolicies.Runtime = "omen-kept-1"
	f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{update}})
	for _, n := range []int{40, 41} {
		f.write("host/h2/replace", map[string]any{"tpm_ids": fakeTPMID(n)})
		if h := f.readKeylime(t).Hosts[0]; h.InheritedPolicies != update.Binding.ManualPolicies {
			t.Errorf("got %+v", h)
		}
		f.wantQuarantineOutcome(fakeTPMID(n), "own-tpm h2")
	}
}
