// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"slices"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
)

// A login whose TPM counters have gone backward is rejected with the rule "clone" and raises an
// alarm. The real host, whose counters advance, can still log in afterward.
func TestDecreasingCountersAreRejectedAsClone(t *testing.T) {
	for name, tc := range map[string]struct {
		mutate func(*attacker.TPM)
		want   attest.Rule
	}{
		"no change":                 {func(*attacker.TPM) {}, ""},
		"reset":                     {(*attacker.TPM).Reset, ""},
		"restart":                   {(*attacker.TPM).Restart, ""},
		"restart falls at reset":    {func(tpm *attacker.TPM) { tpm.Counters.Restart = 0; tpm.Counters.Reset++ }, ""},
		"clock falls at a reset":    {func(tpm *attacker.TPM) { tpm.Reset(); tpm.Counters.Clock = 5 }, ""},
		"clock unchanged":           {func(tpm *attacker.TPM) { tpm.Counters.Clock-- }, ""},
		"clock falls":               {func(tpm *attacker.TPM) { tpm.Counters.Clock -= 2 }, attest.RuleClone},
		"clock falls to zero":       {func(tpm *attacker.TPM) { tpm.Counters.Clock = 0 }, attest.RuleClone},
		"reset falls":               {func(tpm *attacker.TPM) { tpm.Counters.Reset-- }, attest.RuleClone},
		"reset falls, restart grew": {func(tpm *attacker.TPM) { tpm.Counters.Reset--; tpm.Counters.Restart += 9 }, attest.RuleClone},
		"restart falls":             {func(tpm *attacker.TPM) { tpm.Counters.Restart-- }, attest.RuleClone},
		"cleared":                   {(*attacker.TPM).Clear, attest.RuleClone},
	} {
		t.Run(name, func(t *testing.T) {
			forEachStorage(t, func(t *testing.T, f *fleetFixture) {
				tpm := f.newTPM()
				tpm.Counters.Restart = 4
				f.enrol("spire", tpm)
				f.mustLogin(tpm, loginAs(methodAllowList))
				mutated := tpm.Clone()
				tc.mutate(mutated)
				if tc.want == "" {
					f.mustLogin(mutated, loginAs(methodAllowList))
					h := f.read("host/spire")
					if h["reset_count"] != mutated.Counters.Reset || h["restart_count"] != mutated.Counters.Restart {
						t.Errorf("host is %v", h)
					}
					return
				}
				f.wantLoginRejected(mutated, loginAs(methodAllowList), tc.want)
				if n := f.alarmCount(attest.RuleClone); n != 1 {
					t.Errorf("%d alarms", n)
				}
				if state := f.read("host/spire")["state"]; state != "active" {
					t.Errorf("state is %v", state)
				}
				f.mustLogin(tpm, loginAs(methodAllowList))
				if n := f.alarmCount(attest.RuleClone); n != 1 {
					t.Errorf("%d alarms", n)
				}
			})
		})
	}
}

// A cleared TPM is rejected until an operator calls accept-reset. Each call permits only one reset.
func TestAcceptResetAllowsClearedTPM(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		f.write("host/spire/accept-reset", nil) // harmless, although the TPM was not cleared
		f.mustLogin(tpm, loginAs(methodAllowList))
		tpm.Clear()
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleClone)
		f.write("host/spire/accept-reset", nil)
		c, data := f.prepareLogin(tpm, loginAs(methodAllowList))
		if c.Kind != attest.KindKnown {
			t.Errorf("kind %s: the AK is forgotten", c.Kind)
		}
		_, err := f.request(logical.UpdateOperation, loginPath, data)
		must.OK(t, err)
		clone := tpm.Clone()
		tpm.Reset()
		f.mustLogin(tpm, loginAs(methodAllowList))
		f.wantLoginRejected(clone, loginAs(methodAllowList), attest.RuleClone)

		f.enrol("auth", f.newTPM())
		f.write("host/auth/accept-reset", nil) // this host has never logged in
		sum, _ := f.certificateHashes(f.newTPM().EKCertificate)
		f.write("host/third", map[string]any{"ek_certificate_sha256": sum})
		f.write("host/third/accept-reset", nil) // this host has no TPM ID yet
	})
}

// If two machines take turns logging in with the same TPM ID, the one whose clock lags behind must
// eventually be rejected.
func TestAlternatingClonesAreDetected(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		original := f.newEnrolledTPM("spire")
		clone := original.Clone()
		refused := 0
		for i := range 6 {
			tpm := []*attacker.TPM{original, clone}[i%2]
			tpm.Counters.Clock += uint64(100 * (1 + i%2)) // the clone's clock runs faster
			resp := f.tryLogin(tpm, loginAs(methodAllowList))
			if !resp.HasToken() {
				f.wantRule(resp, attest.RuleClone)
				refused++
			}
		}
		if refused == 0 || f.alarmCount(attest.RuleClone) != refused {
			t.Errorf("%d refused, %d alarms", refused, f.alarmCount(attest.RuleClone))
		}
	})
}

// Overlapping logins of one TPM may complete in any order without raising an alarm.
func TestOverlappingLoginsRaiseNoAlarm(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		var bodies []map[string]any
		for range 6 {
			_, data := f.prepareLogin(tpm, loginAs(methodAllowList))
			bodies = append(bodies, data)
		}
		slices.Reverse(bodies)
		for _, data := range bodies[:3] {
			_, err := f.request(logical.UpdateOperation, loginPath, data)
			must.OK(t, err)
		}
		if accepted := f.loginConcurrently(bodies[3:]); accepted != 3 {
			t.Errorf("%d of 3 logins succeeded", accepted)
		}
		if n := f.alarmCount(attest.RuleClone); n != 0 {
			t.Errorf("%d alarms", n)
		}
		// The highest clock value must have been kept, so an older clone is still detected.
		old := tpm.Clone()
		old.Counters.Clock -= 3
		f.wantLoginRejected(old, loginAs(methodAllowList), attest.RuleClone)
		f.mustLogin(tpm, loginAs(methodAllowList))
	})
}

// loginWithCounters answers a challenge with the given TPM clock and reset count.
func (f *loginFixture) loginWithCounters(c attest.Challenge, clock uint64, reset uint32) error {
	f.t.Helper()
	m := attest.LoginRequest{V: 1, Role: "keylime", Audience: testAudience}
	_, err := f.login(f.spireTPM.AnswerWith(f.t, c, m, func(a *provertest.Attestation) { a.Clock, a.Reset = clock, reset }))
	return err
}

// A clone could make all of its logins overlap, by requesting each challenge before it finishes the
// previous login. The plugin must still tolerate the clone's lower clock only once.
func TestOverlappingLoginsTolerateLowerClockOnce(t *testing.T) {
	f := newInmemLoginFixture(t)
	advanceClock := func() { f.clock.Add(int64(time.Second)) }
	earlyChallenge := f.mustChallenge(f.spireTPM, "keylime")
	advanceClock()
	must.OK(t, f.loginWithCounters(f.mustChallenge(f.spireTPM, "keylime"), 100_000, 3))
	advanceClock()
	next := f.mustChallenge(f.spireTPM, "keylime")
	advanceClock()
	must.OK(t, f.loginWithCounters(earlyChallenge, 1_000, 3))
	wantRefusal(t, f.loginWithCounters(next, 2_000, 3), attest.RuleClone)
}

func TestRebootDuringLoginCausesRetry(t *testing.T) {
	f := newInmemLoginFixture(t)
	must.OK(t, f.loginWithCounters(f.mustChallenge(f.spireTPM, "keylime"), 1_000, 3))
	f.clock.Add(int64(time.Second))
	old := f.mustChallenge(f.spireTPM, "keylime")
	f.clock.Add(int64(time.Second))
	must.OK(t, f.loginWithCounters(f.mustChallenge(f.spireTPM, "keylime"), 2_000, 4))
	wantRefusal(t, f.loginWithCounters(old, 1_500, 3), attest.RuleState)
	wantRefusal(t, f.loginWithCounters(f.mustChallenge(f.spireTPM, "keylime"), 1_600, 3), attest.RuleClone)
}
