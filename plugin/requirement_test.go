// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/attacker"
)

// A requirementFixture has attested hosts called web0, web1 and so on, which may be unattested for ten
// minutes. The host h1 is the controller.
type requirementFixture struct {
	*fleetFixture
	t    *testing.T
	now  *time.Time
	tpms []*attacker.TPM
}

func newRequirementFixture(t *testing.T, hosts int) *requirementFixture {
	t.Helper()
	f := &requirementFixture{fleetFixture: newTxFleetFixture(t), t: t}
	f.now = setUpControllerFleet(t, f.fleetFixture)
	f.write("role/allow-list", map[string]any{"token_policies": "everything", "host_policy": true})
	for n := range hosts {
		name := fmt.Sprint("web", n)
		f.tpms = append(f.tpms, f.newEnrolledTPM(name))
		f.write("host/"+name+"/keylime", map[string]any{"policy": "base"})
		f.require(name, "10m")
		f.setState(keylimestate.Attested, n)
	}
	f.pollFor(1)
	return f
}

func (f *requirementFixture) require(name, limit string) {
	f.write("host/"+name+"/require-attestation", map[string]any{"limit": limit, "role": "allow-list"})
}

func (f *requirementFixture) setState(state keylimestate.State, hosts ...int) {
	for _, n := range hosts {
		f.setStatus(n, keylimestate.Status{State: state})
	}
}

func (f *requirementFixture) setStatus(n int, status keylimestate.Status) {
	f.reportKeylime(f.t, keylimestate.Report{Hosts: []keylimestate.Update{{Host: fmt.Sprint("web", n), Status: status}}})
}

// pollFor reports a successful poll at the end of each minute.
func (f *requirementFixture) pollFor(minutes int) { f.reportPolls(minutes, "") }

func (f *requirementFixture) reportPolls(minutes int, failure string) {
	for range minutes {
		*f.now = f.now.Add(time.Minute)
		f.reportKeylime(f.t, keylimestate.Report{Poll: &keylimestate.Poll{Interval: 60, Error: failure}})
	}
}

// wantRestricted logs in as a host, and checks its policies. No login may write to storage.
func (f *requirementFixture) wantRestricted(n int, want bool) {
	f.t.Helper()
	before := f.snapshot()
	_, body := f.prepareLogin(f.tpms[n], loginAs(methodAllowList))
	auth := f.write(loginPath, body).Auth
	f.wantStorageUnchanged(before)
	policies := []string{"everything", attest.HostPolicy(auth.DisplayName)}
	if want {
		policies = []string{"omen-unattested"}
	}
	if !slices.Equal(auth.Policies, policies) || (auth.Metadata["unattested"] != "") != want {
		f.t.Fatalf("want restricted: %t, got %v with %v", want, auth.Policies, auth.Metadata)
	}
}

func TestUnattestedHostIsRestrictedAfterLimit(t *testing.T) {
	f := newRequirementFixture(t, 2)
	f.setState(keylimestate.GivenUp, 0)
	f.pollFor(10) // the first of these polls starts the lapse
	f.wantRestricted(0, false)
	if r := f.readKeylime(t).Hosts[0].Requirement; r.Remaining != 60 || r.Cause != "given-up" || r.Restricted {
		t.Errorf("got %+v", r)
	}
	f.pollFor(1)
	f.wantRestricted(0, true)
	f.wantRestricted(1, false)

	f.write("role/sink", map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0,7"})
	f.write("host/web0", map[string]any{"roles": "allow-list,sink"})
	f.wantRule(f.tryLogin(f.tpms[0], loginAs("sink")), attest.RuleUnattested)

	f.setState(keylimestate.Attested, 0)
	f.pollFor(1)
	f.wantRestricted(0, false)
	f.mustLogin(f.tpms[0], loginAs("sink"))
	f.setState(keylimestate.GivenUp, 0)
	f.pollFor(10)
	f.wantRestricted(0, false)
}

func TestRequirementCanPrecedeItsHost(t *testing.T) {
	f := newRequirementFixture(t, 2)
	f.require("web2", "10m")
	if got := f.readKeylime(t).Unenrolled; got["web2"].Limit != 600 {
		t.Errorf("before the enrolment: got %v", got)
	}
	f.tpms = append(f.tpms, f.newEnrolledTPM("web2"))
	if got := f.readKeylime(t).Unenrolled; len(got) > 0 {
		t.Errorf("after the enrolment: got %v", got)
	}
	f.wantRestricted(2, false)
	f.pollFor(11)
	f.wantRestricted(2, true)
}

func TestOnlyAttestationOrOperatorLiftsRestriction(t *testing.T) {
	remove := func(path string) func(*requirementFixture) {
		return func(f *requirementFixture) { f.mustRequest(logical.DeleteOperation, path, nil) }
	}
	write := func(path string, data map[string]any) func(*requirementFixture) {
		return func(f *requirementFixture) { f.write(path, data) }
	}
	status := func(s keylimestate.Status) func(*requirementFixture) {
		return func(f *requirementFixture) { f.setStatus(0, s) }
	}
	for name, tc := range map[string]struct {
		event func(*requirementFixture)
		lifts bool
	}{
		"requirement deleted":   {remove("host/web0/require-attestation"), true},
		"settings deleted":      {remove("host/web0/keylime"), true},
		"longer limit":          {func(f *requirementFixture) { f.require("web0", "1h") }, true},
		"now a Keylime server":  {write("host/web0/keylime-server", map[string]any{"server": true}), true},
		"now the controller":    {func(f *requirementFixture) { f.setCaller(tpmIDOf(f.t, f.tpms[0])) }, true},
		"waiting for a rollout": {status(keylimestate.Status{State: keylimestate.Attested, Cause: keylimestate.CauseRollout}), true},

		"same limit":        {func(f *requirementFixture) { f.require("web0", "10m") }, false},
		"reset":             {write("host/web0/keylime", map[string]any{"reset": true}), false},
		"enabled":           {write("host/web0/enable", nil), false},
		"record rewritten":  {write("host/web0", map[string]any{"roles": "allow-list"}), false},
		"renamed":           {write("host/web0/rename", map[string]any{"to": "other"}), false},
		"last poll deleted": {remove("keylime"), false},
		"failover":          {func(f *requirementFixture) { f.dropCache() }, false},
		"clock set back":    {func(f *requirementFixture) { *f.now = f.now.Add(-5 * time.Minute) }, false},
		"reboot":            {status(keylimestate.Status{State: keylimestate.Pending, Cause: keylimestate.CausePowerLoss}), false},
		"stalled":           {status(keylimestate.Status{State: keylimestate.Unreachable, Cause: keylimestate.CauseStalled}), false},
		"second UUID":       {status(keylimestate.Status{State: keylimestate.Duplicate}), false},
		"no programs":       {status(keylimestate.Status{State: keylimestate.Attested, IMA: keylimestate.IMANoPrograms}), false},
		"evades settings":   {status(keylimestate.Status{State: keylimestate.Attested, Cause: keylimestate.CauseUnreachable}), false},
		"unregistered":      {status(keylimestate.Status{State: keylimestate.Attested, Unregistered: true}), false},
		"pass after a violation": {func(f *requirementFixture) {
			f.setStatus(0, keylimestate.Status{State: keylimestate.Failing, Violation: true})
			f.setState(keylimestate.Attested, 0)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newRequirementFixture(t, 1)
			f.setState(keylimestate.TimedOut, 0)
			f.pollFor(11)
			tc.event(f)
			f.pollFor(1)
			f.wantRestricted(0, !tc.lifts)
		})
	}
}

func TestOutageNeitherRestrictsNorFrees(t *testing.T) {
	for name, outage := range map[string]func(*requirementFixture){
		"polls fail": func(f *requirementFixture) { f.reportPolls(30, "cannot read the verifier") },
		"no polls":   func(f *requirementFixture) { *f.now = f.now.Add(24 * time.Hour) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newRequirementFixture(t, 3)
			f.setState(keylimestate.GivenUp, 0)
			f.pollFor(10)
			f.setState(keylimestate.Unreachable, 1)
			f.pollFor(1)
			outage(f)
			for range 2 {
				f.wantRestricted(0, true)
				f.wantRestricted(1, false)
				f.wantRestricted(2, false)
				f.setState(keylimestate.Pending, 2)
				f.pollFor(2)
			}
		})
	}
}

func TestClockStopsWhileMostHostsAreUnattested(t *testing.T) {
	for _, tc := range []struct {
		hosts, unattested, disabled int
		stops                       bool
	}{ // the numbers include web0, which is restricted and so does not count
		{hosts: 4, unattested: 4},
		{hosts: 8, unattested: 5, stops: true},
		{hosts: 9, unattested: 5},
		{hosts: 8, unattested: 5, disabled: 1},
	} {
		t.Run(fmt.Sprintf("%+v", tc), func(t *testing.T) {
			f := newRequirementFixture(t, tc.hosts)
			f.setState(keylimestate.Failing, 0)
			f.pollFor(11)
			for n := range tc.unattested {
				f.setState(keylimestate.Failing, n)
			}
			for n := range tc.disabled {
				f.write(fmt.Sprintf("host/web%d/disable", 2+n), nil)
			}
			f.pollFor(11)
			if got := f.readKeylime(t).Clock.Stopped; got != tc.stops {
				t.Errorf("stopped: %t", got)
			}
			f.wantRestricted(0, true)
			f.wantRestricted(1, !tc.stops)

			f.setState(keylimestate.Attested, 2)
			f.pollFor(11)
			f.wantRestricted(1, true)
		})
	}
}

func TestHostsThatAreLongGoneDoNotStopClock(t *testing.T) {
	for name, tc := range map[string]struct {
		hasRequirement bool
		minutes        int // for which three hosts have been gone when a fourth lapses
		then           func(*requirementFixture)
		stops          bool
	}{
		"restricted":         {hasRequirement: true, minutes: 11},
		"not yet restricted": {hasRequirement: true, minutes: 10, stops: true},
		"two hours":          {minutes: 121},
		"under two hours":    {minutes: 120, stops: true},
		"failover":           {minutes: 121, then: func(f *requirementFixture) { f.dropCache() }},
		"outage":             {minutes: 1, stops: true, then: func(f *requirementFixture) { f.reportPolls(130, "cannot read the verifier") }},
		"back in between": {minutes: 121, stops: true, then: func(f *requirementFixture) {
			f.setState(keylimestate.Attested, 0, 1, 2)
			f.pollFor(1)
			f.setState(keylimestate.GivenUp, 0, 1, 2)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newRequirementFixture(t, 4)
			for n := range 3 {
				if !tc.hasRequirement {
					f.mustRequest(logical.DeleteOperation, fmt.Sprintf("host/web%d/require-attestation", n), nil)
				}
				f.setState(keylimestate.GivenUp, n)
			}
			f.pollFor(tc.minutes)
			if tc.then != nil {
				tc.then(f)
			}
			f.setState(keylimestate.GivenUp, 3)
			f.pollFor(11)
			f.wantRestricted(3, !tc.stops)
			if got := f.readKeylime(t).Clock.Describe(); tc.stops && !strings.Contains(got, "(web0, web1, web2, web3)") {
				t.Errorf("got %q", got)
			}

			f.write("host/web0/quarantine", nil) // as the hint says
			f.pollFor(11)
			f.wantRestricted(3, true)
		})
	}
}

func TestHostThatHasNotJoinedIsNeitherRestrictedNorCounted(t *testing.T) {
	f := newRequirementFixture(t, 1)
	for n := 2; n <= 6; n++ {
		f.write(fmt.Sprintf("host/h%d/keylime", n), map[string]any{"policy": "base"})
		f.require(fmt.Sprint("h", n), "1m")
	}
	f.pollFor(5)
	if all := f.readKeylime(t); all.Clock.Stopped || all.Hosts[0].Requirement.Cause != "" {
		t.Errorf("got %+v and %+v", all.Clock, all.Hosts[0].Requirement)
	}
}

func TestInvalidRequirementChangesNothing(t *testing.T) {
	f := newRequirementFixture(t, 1)
	before := f.snapshot()
	for _, tc := range []struct{ host, limit, role, want string }{
		{"web0", "0", "allow-list", "limit must be"},
		{"web0", "9000h", "allow-list", "limit must be"},
		{"web0", "1h", "other", "role does not exist"},
		{"no.body", "1h", "allow-list", "invalid host name"},
	} {
		got := f.wantUserError(logical.UpdateOperation, "host/"+tc.host+"/require-attestation", map[string]any{"limit": tc.limit, "role": tc.role})
		if !strings.Contains(got, tc.want) {
			t.Errorf("%+v: got %s", tc, got)
		}
	}
	f.wantStorageUnchanged(before)
}
