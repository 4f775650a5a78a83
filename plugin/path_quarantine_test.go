// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// setCaller makes subsequent requests appear to come from a token that was issued to the given TPM
// ID.
func (m *testMount) setCaller(id string) {
	m.systemView.EntityVal = &logical.Entity{Aliases: []*logical.Alias{{MountAccessor: "auth_other", Name: fakeTPMID(2)}, {Name: id}}}
}

// setUpControllerFleet creates the hosts h1 to h6, each with two TPM IDs, and makes h1 the caller.
// It freezes the clock and returns a pointer with which tests can advance it.
func setUpControllerFleet(t *testing.T, f *fleetFixture) (now *time.Time) {
	t.Helper()
	now = new(time.Now().Truncate(time.Second))
	f.backend.wallClock = func() time.Time { return *now }
	for n := 1; n <= 6; n++ {
		f.write(fmt.Sprint("host/h", n), map[string]any{"tpm_ids": []string{fakeTPMID(n), fakeTPMID(n + 10)}, "roles": "allow-list"})
	}
	f.setCaller(fakeTPMID(1))
	return now
}

func (f *fleetFixture) wantQuarantineOutcome(id, want string) {
	f.t.Helper()
	msg := f.write("quarantine", map[string]any{"tpm_id": id, "reason": "invalid quote", "failing_for": 120}).Data
	if got := strings.TrimSpace(fmt.Sprint(msg["outcome"], " ", msg["host"])); got != want {
		f.t.Errorf("got %s, want %s", got, want)
	}
}

func (f *fleetFixture) wantStateChange(host, want string) {
	f.t.Helper()
	record := f.read("host/" + host)
	change, _ := record["state_change"].(map[string]any)
	if got := fmt.Sprintf("%v by %v: %v", record["state"], change["by"], change["reason"]); got != want {
		f.t.Errorf("got %s, want %s", got, want)
	}
}

func TestHostCanQuarantineAnotherHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("auth")
		f.mustLogin(tpm, loginAs(methodAllowList))
		now := setUpControllerFleet(t, f)
		f.wantQuarantineOutcome(tpmIDOf(t, tpm), "quarantined auth")
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
		f.write("host/auth/quarantine", nil)
		f.write("host/auth", map[string]any{"roles": "allow-list"})
		f.wantStateChange("auth", "quarantined by h1: invalid quote")
		f.wantQuarantineOutcome(fakeTPMID(12), "quarantined h2") // a reserved TPM ID works too

		f.write("host/h3/disable", nil)
		f.write("host/auth/enable", nil)
		*now = now.Add(119 * time.Second)
		before := f.snapshot()
		for id, want := range map[string]string{
			fakeTPMID(1): "own-tpm h1", fakeTPMID(11): "own-tpm h1", fakeTPMID(2): "already-quarantined h2", fakeTPMID(3): "disabled h3",
			fakeTPMID(9): "unknown-tpm", tpmIDOf(t, tpm): "just-enabled auth",
		} {
			f.wantQuarantineOutcome(id, want)
		}
		f.wantStorageUnchanged(before)
		*now = now.Add(time.Second)
		f.wantQuarantineOutcome(tpmIDOf(t, tpm), "quarantined auth")
	})
}

// Once the rate limit is reached, quarantine requests are rejected for as long as they keep coming,
// even if the cache is dropped.
func TestQuarantineRateLimit(t *testing.T) {
	f := newTxFleetFixture(t)
	now := setUpControllerFleet(t, f)
	for n := 2; n <= 4; n++ {
		f.wantQuarantineOutcome(fakeTPMID(n), fmt.Sprint("quarantined h", n))
		*now = now.Add(19 * time.Minute)
	}
	for range 3 {
		f.dropCache()
		f.wantQuarantineOutcome(fakeTPMID(5), "stopped h5")
		*now = now.Add(59 * time.Minute)
	}
	f.wantStateChange("h5", "active by <nil>: <nil>")
	f.write("host/h5/quarantine", nil) // the limit does not apply to operators
	f.wantQuarantineOutcome(fakeTPMID(5), "already-quarantined h5")
	*now = now.Add(time.Minute)
	f.wantQuarantineOutcome(fakeTPMID(6), "quarantined h6")
}

func TestInvalidQuarantineRequestIsRejected(t *testing.T) {
	f := newTxFleetFixture(t)
	setUpControllerFleet(t, f)
	f.write("host/h3/disable", nil)
	before := f.snapshot()
	for _, id := range []string{"", "h2", "../host/h2"} {
		if msg := f.wantUserError(logical.UpdateOperation, "quarantine", map[string]any{"tpm_id": id}); !strings.Contains(msg, "tpm_id is not") {
			t.Errorf("%q: %s", id, msg)
		}
	}
	for _, caller := range []string{fakeTPMID(3), fakeTPMID(9), "alice", ""} {
		f.setCaller(caller)
		if caller == "" {
			f.systemView.EntityVal = nil
		}
		if msg := f.wantUserError(logical.UpdateOperation, "quarantine", map[string]any{"tpm_id": fakeTPMID(4)}); msg != errCallerNotActiveHost.Error() {
			t.Errorf("%q: %s", caller, msg)
		}
	}
	f.wantStorageUnchanged(before)
}

func TestStateChangeRecordsAuthorAndReason(t *testing.T) {
	f := newTxFleetFixture(t)
	now := setUpControllerFleet(t, f)
	f.write("quarantine", map[string]any{"tpm_id": fakeTPMID(2), "reason": "\x1b[2J\n" + strings.Repeat("x", 1000), "by": "root", "act": "enable"})
	f.wantStateChange("h2", "quarantined by h1: ?[2J?"+strings.Repeat("x", maxReasonLength-5))
	_, err := f.backend.HandleRequest(t.Context(), &logical.Request{Operation: logical.UpdateOperation, Path: "host/h2/enable", Storage: f.storage, DisplayName: "userpass-alice"})
	must.OK(t, err)
	f.wantStateChange("h2", "active by userpass-alice: ")
	if change, _ := f.read("host/h2")["state_change"].(map[string]any); change["at"] != now.UTC().Format(time.RFC3339) {
		t.Errorf("%v", change)
	}
}
