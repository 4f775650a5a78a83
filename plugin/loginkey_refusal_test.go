// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"regexp"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/loginkey"
)

// wantOnlyRefusalStored is like wantStorageUnchanged, but ignores the refusals in the records of login keys.
func (f *fleetFixture) wantOnlyRefusalStored(before map[string]string) {
	f.t.Helper()
	refusal := regexp.MustCompile(`,"refusal":\{[^}]*\}`)
	for key, value := range f.snapshot() {
		if refusal.ReplaceAllString(value, "") == refusal.ReplaceAllString(before[key], "") {
			before[key] = value
		}
	}
	f.wantStorageUnchanged(before)
}

// refusalFixture has a recorded key, and a clock that only the test advances.
type refusalFixture struct {
	*fleetFixture
	owner, other user // the holder of the recorded key, and a user with another key
	now          time.Time
}

func newRefusalFixture(t *testing.T, isVolatile bool) *refusalFixture {
	t.Helper()
	f := &refusalFixture{fleetFixture: newTxFleetFixture(t), now: time.Now()}
	f.backend.wallClock = func() time.Time { return f.now }
	f.owner = f.newRoot()
	f.owner.isVolatile = isVolatile
	f.other = f.owner.withNewKey()
	f.owner.wantAdmitted()
	return f
}

func (f *refusalFixture) restart() {
	f.fleetFixture = f.newPluginProcess()
	f.owner.f = f.fleetFixture
	f.other.f = f.fleetFixture
}

func (f *refusalFixture) advance(hours time.Duration) { f.now = f.now.Add(hours * time.Hour) }

func (f *refusalFixture) record(u user) {
	f.write("host/web/login-key/default", map[string]any{"public_key": string(loginkey.PublicOf(u.key))})
}

type refusalState struct{ refused, usedSince, usedAfterOtherKey, awaitsLogin bool }

func (f *refusalFixture) want(want refusalState) {
	f.t.Helper()
	s := f.loginKeyStatus()
	if got := (refusalState{!s.RefusedAt.IsZero(), s.UsedSince, s.UsedAfterOtherKey, s.AwaitsLogin}); got != want {
		f.t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestLoginKeyRefusalOutlivesRestartAndLogins(t *testing.T) {
	f := newRefusalFixture(t, false)
	f.other.withoutKey().wantRefused()
	f.restart()
	f.want(refusalState{refused: true})
	f.owner.wantAdmitted()
	f.record(f.owner)
	f.restart()
	f.want(refusalState{refused: true, usedSince: true})

	f.advance(23)
	f.other.withoutKey().wantRefused() // is not stored
	f.want(refusalState{refused: true})
	f.restart()
	f.advance(23)
	f.owner.wantAdmitted()
	f.want(refusalState{refused: true, usedSince: true})
	f.advance(3)
	f.want(refusalState{})
}

func TestLoginKeyRefusalEndsAfterOneDay(t *testing.T) {
	f := newRefusalFixture(t, false)
	f.other.wantRefused()
	f.owner.wantAdmitted()
	f.advance(25)
	f.want(refusalState{})
	f.owner.wantAdmitted()
	f.other.wantRefused()
	f.want(refusalState{refused: true})
}

func TestRepeatedLoginKeyRefusalsWriteOncePerDay(t *testing.T) {
	f := newRefusalFixture(t, false)
	f.other.wantRefused()
	f.owner.wantAdmitted()
	before := f.snapshot()
	for range 23 {
		f.advance(1)
		f.other.withNewKey().wantRefused()
		f.owner.wantAdmitted()
	}
	f.wantStorageUnchanged(before)

	f.advance(1)
	f.other.wantRefused()
	f.restart()
	f.advance(47)
	f.want(refusalState{refused: true, usedAfterOtherKey: true})
}

func TestKeylessRefusalDoesNotHideRefusalOfRoot(t *testing.T) {
	f := newRefusalFixture(t, false)
	f.other.withoutKey().wantRefused()
	f.owner.wantAdmitted()
	f.other.wantRefused()
	f.want(refusalState{refused: true})
	f.other.withoutKey().wantRefused()
	f.owner.wantAdmitted()
	f.restart()
	f.other.wantRefused()
	f.want(refusalState{refused: true, usedAfterOtherKey: true})
}

func TestRebootDoesNotHideSecondUserOfOneBootKey(t *testing.T) {
	for name, tc := range map[string]struct {
		isUsedAgain, survives bool
		want                  refusalState
	}{
		"lost key":         {},
		"two users":        {isUsedAgain: true, want: refusalState{refused: true, usedSince: true}},
		"the key survives": {survives: true, want: refusalState{refused: true, usedSince: true, usedAfterOtherKey: true}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newRefusalFixture(t, true)
			f.other.wantRefused()
			if tc.isUsedAgain {
				f.owner.wantAdmitted()
			}
			f.owner.tpm.Reset()
			if !tc.survives {
				f.owner = f.owner.withNewKey()
			}
			f.owner.wantAdmitted()
			f.want(tc.want)
		})
	}
}

func TestKeyThatFollowsRefusalAwaitsItsFirstLogin(t *testing.T) {
	f := newRefusalFixture(t, false)
	f.requireLoginKey("web")
	f.want(refusalState{})
	f.other.wantRefused()
	f.requireLoginKey("web")
	f.record(f.other)
	f.record(f.other)
	f.restart()
	f.advance(100)
	f.want(refusalState{awaitsLogin: true})
	f.other.wantAdmitted()
	f.want(refusalState{})
}
