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

// speakAs makes the next requests those of a token that a TPM has logged in for.
func (m *mount) speakAs(id string) {
	m.view.EntityVal = &logical.Entity{Aliases: []*logical.Alias{{MountAccessor: "auth_other", Name: numbered(2)}, {Name: id}}}
}

// wardenFleet has the hosts h1 to h6, each with two TPM IDs. h1 speaks, and the clock stands.
func wardenFleet(t *testing.T, f *fleet) (now *time.Time) {
	t.Helper()
	now = new(time.Now().Truncate(time.Second))
	f.b.wallClock = func() time.Time { return *now }
	for n := 1; n <= 6; n++ {
		f.write(fmt.Sprint("host/h", n), map[string]any{"tpm_ids": []string{numbered(n), numbered(n + 10)}, "roles": "allow-list"})
	}
	f.speakAs(numbered(1))
	return now
}

func (f *fleet) accuses(id, want string) {
	f.t.Helper()
	said := f.write("quarantine", map[string]any{"tpm_id": id, "reason": "invalid quote", "failing_for": 120}).Data
	if got := strings.TrimSpace(fmt.Sprint(said["outcome"], " ", said["host"])); got != want {
		f.t.Errorf("%s, not %s", got, want)
	}
}

func (f *fleet) wantChange(host, want string) {
	f.t.Helper()
	record := f.read("host/" + host)
	change, _ := record["state_change"].(map[string]any)
	if got := fmt.Sprintf("%v by %v: %v", record["state"], change["by"], change["reason"]); got != want {
		f.t.Errorf("%s, not %s", got, want)
	}
}

func TestAHostQuarantinesAnother(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		tpm := f.enrolled("auth")
		f.gets(tpm, to(byAllowList))
		now := wardenFleet(t, f)
		f.accuses(idOf(t, tpm), "quarantined auth")
		f.fails(tpm, to(byAllowList), attest.RuleHostDisabled)
		f.write("host/auth/quarantine", nil)
		f.write("host/auth", map[string]any{"roles": "allow-list"})
		f.wantChange("auth", "quarantined by h1: invalid quote")
		f.accuses(numbered(12), "quarantined h2") // by a reserved ID

		f.write("host/h3/disable", nil)
		f.write("host/auth/enable", nil)
		*now = now.Add(119 * time.Second)
		before := f.content()
		for id, want := range map[string]string{
			numbered(1): "own-tpm h1", numbered(11): "own-tpm h1", numbered(2): "already-quarantined h2", numbered(3): "disabled h3",
			numbered(9): "unknown-tpm", idOf(t, tpm): "just-enabled auth",
		} {
			f.accuses(id, want)
		}
		f.wantContent(before)
		*now = now.Add(time.Second)
		f.accuses(idOf(t, tpm), "quarantined auth")
	})
}

// The stop lasts as long as hosts go on failing, and what was forgotten in memory does not end it.
func TestThreeQuarantinesAnHour(t *testing.T) {
	f := newTransactionalFleet(t)
	now := wardenFleet(t, f)
	for n := 2; n <= 4; n++ {
		f.accuses(numbered(n), fmt.Sprint("quarantined h", n))
		*now = now.Add(19 * time.Minute)
	}
	for range 3 {
		f.cold()
		f.accuses(numbered(5), "stopped h5")
		*now = now.Add(59 * time.Minute)
	}
	f.wantChange("h5", "active by <nil>: <nil>")
	f.write("host/h5/quarantine", nil) // people have no limit
	f.accuses(numbered(5), "already-quarantined h5")
	*now = now.Add(time.Minute)
	f.accuses(numbered(6), "quarantined h6")
}

func TestQuarantineRequestsRefused(t *testing.T) {
	f := newTransactionalFleet(t)
	wardenFleet(t, f)
	f.write("host/h3/disable", nil)
	before := f.content()
	for _, id := range []string{"", "h2", "../host/h2"} {
		if said := f.refuses(logical.UpdateOperation, "quarantine", map[string]any{"tpm_id": id}); !strings.Contains(said, "tpm_id is not") {
			t.Errorf("%q: %s", id, said)
		}
	}
	for _, caller := range []string{numbered(3), numbered(9), "alice", ""} {
		if f.speakAs(caller); caller == "" {
			f.view.EntityVal = nil
		}
		if said := f.refuses(logical.UpdateOperation, "quarantine", map[string]any{"tpm_id": numbered(4)}); said != errNoHost.Error() {
			t.Errorf("%q: %s", caller, said)
		}
	}
	f.wantContent(before)
}

func TestWhoChangedTheState(t *testing.T) {
	f := newTransactionalFleet(t)
	now := wardenFleet(t, f)
	f.write("quarantine", map[string]any{"tpm_id": numbered(2), "reason": "\x1b[2J\n" + strings.Repeat("x", 1000), "by": "root", "act": "enable"})
	f.wantChange("h2", "quarantined by h1: ?[2J?"+strings.Repeat("x", maxReason-5))
	_, err := f.b.HandleRequest(t.Context(), &logical.Request{Operation: logical.UpdateOperation, Path: "host/h2/enable", Storage: f.s, DisplayName: "userpass-alice"})
	must.OK(t, err)
	f.wantChange("h2", "active by userpass-alice: ")
	if change, _ := f.read("host/h2")["state_change"].(map[string]any); change["at"] != now.UTC().Format(time.RFC3339) {
		t.Errorf("%v", change)
	}
}
