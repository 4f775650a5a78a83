// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"io"
	"testing"
	"time"
)

func TestOnlyGoodCertificateHasSlack(t *testing.T) {
	now := time.Now()
	for name, change := range map[string]func(*State, *Certificate){
		"good":           func(*State, *Certificate) {},
		"not due":        func(_ *State, c *Certificate) { c.RenewAt = now.Add(time.Hour) },
		"cooldown":       func(s *State, _ *Certificate) { s.CooldownUntil = now.Add(time.Hour) },
		"revoked":        func(_ *State, c *Certificate) { c.revoked = true },
		"nearly expired": func(_ *State, c *Certificate) { c.NotAfter = now.Add(time.Hour) },
		"no key":         func(_ *State, c *Certificate) { c.Key.NotUnsealed = true },
		"replaced root":  func(_ *State, c *Certificate) { c.RenewAt = time.Time{} },
		"unreadable":     func(s *State, _ *Certificate) { s.Err = io.EOF },
		"damaged again": func(s *State, c *Certificate) {
			c.damaged = true
			s.history.lastRenewed = map[Reason]time.Time{{Cause: causeDamaged}: now}
		},
	} {
		s := &State{Status: &Status{Certificates: []Certificate{{RenewAt: now}}}}
		c := &s.Certificates[0]
		c.Serial = "01"
		c.NotBefore = now.Add(-18 * time.Hour)
		c.NotAfter = now.Add(7 * time.Hour)
		change(s, c)
		var want time.Duration
		if name == "good" {
			want = time.Hour
		}
		if got := planRenewal(desiredState{}, s, now).Slack; got != want {
			t.Errorf("%s: the slack is %s, want %s", name, got, want)
		}
	}
}

func TestShortLivedCertificateLimitsSlackBeforeItIsDue(t *testing.T) {
	now := time.Now()
	certificate := func(age, lifetime time.Duration) (c Certificate) {
		c.Serial = "01"
		c.NotBefore = now.Add(-age)
		c.NotAfter = c.NotBefore.Add(lifetime)
		c.RenewAt = c.NotBefore.Add(lifetime / 3 * 2)
		return c
	}
	s := &State{Status: &Status{Certificates: []Certificate{certificate(17*time.Hour, 24*time.Hour), certificate(0, 5*time.Minute)}}}
	if got := planRenewal(desiredState{}, s, now).Slack; got != 2*time.Minute {
		t.Errorf("the slack is %s", got)
	}
}
