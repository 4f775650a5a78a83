// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/tpm"
)

func TestOnlyValidAnnouncementsAreStored(t *testing.T) {
	value := strings.Repeat("ab", 32)
	for name, tc := range map[string]struct {
		policy, args string
		want         int
	}{
		"valid":           {args: "7=" + value, want: tpm.MaxPolicyStates - 1},
		"no policy":       {policy: "none", args: "7=" + value},
		"other PCR":       {args: "4=" + value},
		"no number":       {args: "x=" + value},
		"short":           {args: "7=ab"},
		"not hexadecimal": {args: "7=" + value + "zz"},
		"duplicate":       {args: "7=" + value + " 7=" + value},
		"empty":           {},
	} {
		a := newAgentWithStateDir(t.TempDir())
		a.config.Seal = config.Seal{Policy: tc.policy, Bank: "sha256", PCRs: []int{0, 7}}
		var err error
		for range tpm.MaxPolicyStates {
			err = a.Announce(strings.Fields(tc.args))
		}
		if got := len(a.Announcements()); got != tc.want || err == nil {
			t.Errorf("%s: stored %d announcements: %v", name, got, err)
		}
		a.now = clockAheadBy(announcementTTL + time.Hour)
		if len(a.Announcements()) > 0 {
			t.Errorf("%s: the announcements do not expire", name)
		}
	}
}

func TestSealPolicyAllowsOnlyUsableAnnouncements(t *testing.T) {
	f := newLoginFixture(t, newFakeBao(t))
	f.config.Seal = config.Seal{Bank: "sha256", PCRs: []int{7}}
	announce := func(bank, value string) Announcement {
		return Announcement{Bank: bank, Values: map[int]string{7: value}, Until: time.Now().Add(time.Hour)}
	}
	var many []Announcement
	for i := range tpm.MaxPolicyStates {
		many = append(many, announce("sha256", fmt.Sprintf("%064x", i+1)))
	}
	value := many[0].Values[7]
	for wantStates, announced := range map[int][]Announcement{
		1:                   {announce("sha384", value), announce("sha256", "ab"), announce("sha256", value+"zz")},
		2:                   {many[0], many[0]},
		tpm.MaxPolicyStates: many,
	} {
		must.OK(t, f.updateState(func(saved *stateFile) { saved.Announced = announced }))
		r := f.newRenewal()
		must.OK(t, r.withTPM(t.Context(), func(ctx context.Context) error {
			policy, err := r.sealPolicy(ctx)
			if len(policy.States) != wantStates {
				t.Errorf("the policy has %d states, want %d", len(policy.States), wantStates)
			}
			return err
		}))
	}
}
