// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"context"

	"funlab.casa/omen/attest"
)

const (
	threatClone   = "reset counters going backwards; clock falling within one boot; two machines alternating under one TPM ID"
	threatUnknown = "unknown host"
	threatRole    = "a weaker role of the mount used by a host of a stronger one; a look-up that errs"
	threatTicket  = "ticket stolen, used by another TPM, sent before proof; quarantined host enrolled again"
)

// withMutatedLogin returns a copy of the attack a in which the enrolled host logs in with
// parameters modified by tamper. It is like loginAttack, but tamper can return an error.
func withMutatedLogin(a Attack, tamper func(*Scenario, *Login) error) Attack {
	a.Prepare = func(ctx context.Context, s *Scenario) (Attempt, error) {
		l := s.newLogin()
		if err := tamper(s, &l); err != nil {
			return nil, err
		}
		m, err := s.buildLoginRequest(ctx, s.Host, l)
		return s.sendAttempt(m), err
	}
	return a
}

// cloneAttacks returns attacks by a copy of the host's TPM. In each, the original TPM logs in
// first, and the clone then tries to log in with older counters.
func cloneAttacks() []Attack {
	cloneAttack := func(name string, updateOriginal, updateClone func(*TPM)) Attack {
		return Attack{Name: "clone/" + name, Threat: threatClone, Rule: attest.RuleClone, Prepare: func(ctx context.Context, s *Scenario) (Attempt, error) {
			clonedTPM := s.Host.Clone()
			updateOriginal(s.Host)
			updateClone(clonedTPM)
			return s.loginAttempt(clonedTPM, s.newLogin()), s.LoginHonestly(ctx, s.Host)
		}}
	}
	noChange := func(*TPM) {}
	return []Attack{
		cloneAttack("reset counter back", (*TPM).Reset, noChange),
		cloneAttack("reset counter far back", func(t *TPM) { t.Counters.Reset += 1000 }, noChange),
		cloneAttack("restart counter back", (*TPM).Restart, noChange),
		cloneAttack("restarted more, reset less", (*TPM).Reset, func(t *TPM) { t.Counters.Restart += 1000 }),
		cloneAttack("clock back", func(t *TPM) { t.Counters.Clock += 60_000 }, noChange),
		cloneAttack("cleared", noChange, (*TPM).Clear),
		cloneAttack("all counters zero", (*TPM).Restart, func(t *TPM) { t.Counters = Counters{Firmware: t.Counters.Firmware} }),
		cloneAttack("restart counter fell at a reset, then the old boot", func(t *TPM) {
			t.Restart()
			t.Reset()
		}, (*TPM).Restart),
		{Name: "clone/two machines alternating", Threat: threatClone, Rule: attest.RuleClone, Prepare: prepareAlternatingClones},
	}
}

func prepareAlternatingClones(ctx context.Context, s *Scenario) (Attempt, error) {
	clonedTPM := s.Host.Clone()
	clonedTPM.Reset()
	if err := s.LoginHonestly(ctx, clonedTPM); err != nil {
		return nil, err
	}
	s.Host.Reset()
	s.Host.Reset()
	return s.loginAttempt(clonedTPM, s.newLogin()), s.LoginHonestly(ctx, s.Host)
}

func admissionAttacks() []Attack {
	unknownHostAttack := func(name, threat string, mutate func(*Login)) Attack {
		return Attack{Name: "host-unknown/" + name, Threat: threat, Rule: attest.RuleHostUnknown, Prepare: func(_ context.Context, s *Scenario) (Attempt, error) {
			return s.loginAttempt(s.Stranger, s.newLogin(mutate)), nil
		}}
	}
	otherRoleAttack := Attack{Name: "role/of another host", Threat: threatRole, Rule: attest.RuleRole, OtherRole: true, Prepare: func(_ context.Context, s *Scenario) (Attempt, error) {
		return s.loginAttempt(s.Host, s.newLogin(func(l *Login) { l.Role = s.OtherRole })), nil
	}}
	return []Attack{
		unknownHostAttack("certified by the same vendor", threatUnknown, func(*Login) {}),
		unknownHostAttack("with an invented ticket", threatTicket, func(l *Login) { l.Ticket = make([]byte, attest.TicketSize) }),
		unknownHostAttack("with a wish for a name", threatUnknown, func(l *Login) { l.WantedName = "spire" }),
		loginAttack("ticket/invented, by a listed host", threatTicket, attest.RuleTicket, func(_ *Scenario, l *Login) {
			l.Ticket = make([]byte, attest.TicketSize)
		}),
		otherRoleAttack,
		challengeRequestAttack("role/none of that name", threatRole, attest.RuleRole, func(_ *Scenario, m *attest.ChallengeRequest) error {
			m.Role = "no-such-role"
			return nil
		}),
	}
}
