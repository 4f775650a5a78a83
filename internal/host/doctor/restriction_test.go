// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
)

func TestOnlyConsequencesOfRestrictionLoseTheirHints(t *testing.T) {
	now := time.Now()
	certificate := func(name, profile string, remaining time.Duration) agent.Certificate {
		installed := install.Certificate{Name: name, Serial: "01", NotAfter: now.Add(remaining)}
		return agent.Certificate{Certificate: installed, Service: name + ".service", Config: &config.Certificate{Profile: profile}}
	}
	state := &agent.State{Time: now, Status: &agent.Status{
		Failure: &agent.Failure{Restricted: true},
		Certificates: []agent.Certificate{
			certificate("expired", config.General, -time.Hour), certificate("valid", config.General, time.Hour), certificate("agent", keylime.Agent, -time.Hour),
		},
		Secrets: []secrets.Status{{Name: "deleted"}, {Name: "kept", Keys: []string{"password"}}},
		Sinks:   []agent.SinkStatus{{File: "refused", Failure: &agent.Failure{Rule: "unattested"}}, {File: "other"}},
	}}
	env := &checkEnv{state: func() *agent.State { return state }}
	for _, tc := range []struct {
		check, subject string
		keepsHint      bool
	}{
		{check: "last-renewal"},
		{check: "certificate-validity", subject: "expired"},
		{check: "certificate-validity", subject: "valid"},
		{check: "certificate-validity", subject: "agent", keepsHint: true},
		{check: "served", subject: "expired"},
		{check: "served", subject: "valid", keepsHint: true},
		{check: "served", subject: "agent", keepsHint: true},
		{check: "secrets", subject: "deleted"},
		{check: "secrets", subject: "kept", keepsHint: true},
		{check: "sinks", subject: "refused"},
		{check: "sinks", subject: "other", keepsHint: true},
		{check: "units", subject: "expired.service"},
		{check: "units", subject: "valid.service", keepsHint: true},
		{check: "disk", keepsHint: true},
	} {
		results := []Result{{isRestriction: true}, {Check: tc.check, Subject: tc.subject, Status: Warning, Hint: "hint"}}
		env.dropHintsOfConsequences(results[1:])
		if results[1].Hint == "" {
			t.Errorf("%+v: the hint was dropped without a restriction", tc)
		}
		env.dropHintsOfConsequences(results)
		if (results[1].Hint != "") != tc.keepsHint {
			t.Errorf("%+v: the hint is %q", tc, results[1].Hint)
		}
	}
}
