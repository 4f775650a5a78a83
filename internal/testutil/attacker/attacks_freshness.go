// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"

	"funlab.casa/omen/attest"
)

const (
	threatReplay    = "quote replayed with a fresh challenge; challenge used twice, of another role, TPM or process"
	threatRelay     = "quote answered for another OpenBao, namespace or mount; redirect to another server"
	threatSignature = "signature of another key, of another algorithm, one bit bent"
	threatBinding   = "what a quote vouches for is changed after it was made"
)

func freshnessAttacks() []Attack {
	challengeAttack := func(name string, mutate func(*attest.LoginRequest)) Attack {
		return loginRequestAttack("challenge/"+name, threatReplay, attest.RuleChallenge, mutate)
	}
	return []Attack{
		{Name: "challenge/used twice", Threat: threatReplay, Rule: attest.RuleFreshness, Prepare: prepareReusedChallenge},
		{Name: "challenge/spent by a failed login", Threat: threatReplay, Rule: attest.RuleFreshness, Prepare: prepareConsumedChallenge},
		{Name: "challenge/two logins at once", Threat: threatReplay, Rule: attest.RuleFreshness, Pinned: true, Prepare: prepareConcurrentLogins},
		{Name: "challenge/fresh with an old quote", Threat: threatReplay, Rule: attest.RuleFreshness, First: attest.RuleEKAK, Prepare: prepareReplayedQuote},
		{Name: "challenge/of another TPM", Threat: threatReplay, Rule: attest.RuleSignature, Prepare: prepareForeignChallenge},
		{Name: "challenge/pin replaced since", Threat: "pin replaced by a login that did not activate", Rule: attest.RuleState, Pinned: true, Prepare: prepareOutdatedAKLogin},
		challengeAttack("of another role", func(m *attest.LoginRequest) { m.Role = "another-role" }),
		challengeAttack("first bit bent", func(m *attest.LoginRequest) { m.Challenge = flipBit(m.Challenge, 0) }),
		challengeAttack("eighth byte bent", func(m *attest.LoginRequest) { m.Challenge = flipBit(m.Challenge, 7) }),
		challengeAttack("middle bent", func(m *attest.LoginRequest) { m.Challenge = flipBit(m.Challenge, len(m.Challenge)/2) }),
		challengeAttack("last bit bent", func(m *attest.LoginRequest) { m.Challenge = flipBit(m.Challenge, -1) }),
		challengeAttack("cut", func(m *attest.LoginRequest) { m.Challenge = m.Challenge[:len(m.Challenge)-1] }),
		challengeAttack("one byte", func(m *attest.LoginRequest) { m.Challenge = m.Challenge[:1] }),
		challengeAttack("a byte more", func(m *attest.LoginRequest) { m.Challenge = append(m.Challenge, 0) }),
		challengeAttack("invented", func(m *attest.LoginRequest) { _, _ = rand.Read(m.Challenge) }),
		challengeAttack("zeros", func(m *attest.LoginRequest) { clear(m.Challenge) }),
	}
}

func prepareReusedChallenge(ctx context.Context, s *Scenario) (Attempt, error) {
	l := s.newLogin()
	l.Measured = s.ReadsLog
	m, err := s.buildLoginRequest(ctx, s.Host, l)
	if err != nil {
		return nil, err
	}
	return s.sendAttempt(m), s.sendExpectingToken(ctx, m)
}

func (s *Scenario) sendExpectingToken(ctx context.Context, m *attest.LoginRequest) error {
	resp, err := sendLogin(ctx, s.Server, m)
	if err == nil && !resp.HasToken() {
		err = &RefusedError{Answer: resp}
	}
	return err
}

func prepareConsumedChallenge(ctx context.Context, s *Scenario) (Attempt, error) {
	validLogin, err := s.buildLoginRequest(ctx, s.Host, s.newLogin())
	if err != nil {
		return nil, err
	}
	invalidLogin := *validLogin
	invalidLogin.Signature = flipBit(validLogin.Signature, -1)
	resp, err := sendLogin(ctx, s.Server, &invalidLogin)
	if err == nil && resp.Rule() != attest.RuleSignature {
		err = &RefusedError{Answer: resp}
	}
	return s.sendAttempt(validLogin), err
}

// prepareConcurrentLogins prepares an attempt that sends the same valid login eight times
// concurrently. Exactly one must succeed, and the server must reject all others with the same rule.
func prepareConcurrentLogins(ctx context.Context, s *Scenario) (Attempt, error) {
	m, err := s.buildLoginRequest(ctx, s.Host, s.newLogin())
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) (*Response, error) {
		var responses [8]*Response
		var errs [len(responses)]error
		var wg sync.WaitGroup
		for i := range responses {
			wg.Go(func() { responses[i], errs[i] = sendLogin(ctx, s.Server, m) })
		}
		wg.Wait()
		if err := errors.Join(errs[:]...); err != nil {
			return nil, err
		}
		return commonRefusal(responses[:])
	}, nil
}

// commonRefusal returns one of the refusals among responses. It returns an error unless exactly
// one response has a token and all others name the same rule.
func commonRefusal(responses []*Response) (*Response, error) {
	var rejection *Response
	numAccepted := 0
	for _, a := range responses {
		switch {
		case a.HasToken():
			numAccepted++
		case rejection != nil && a.Rule() != rejection.Rule():
			return nil, fmt.Errorf("refused by %s and by %s", a.Rule(), rejection.Rule())
		default:
			rejection = a
		}
	}
	if numAccepted != 1 || rejection == nil {
		return nil, fmt.Errorf("%d of %d got in by one challenge", numAccepted, len(responses))
	}
	return rejection, nil
}

func prepareReplayedQuote(ctx context.Context, s *Scenario) (Attempt, error) {
	staleLogin, err := s.buildLoginRequest(ctx, s.Host, s.newLogin())
	if err != nil {
		return nil, err
	}
	freshChallenge, err := s.Host.Challenge(ctx, s.Server, s.Role)
	if err != nil {
		return nil, err
	}
	staleLogin.Challenge = freshChallenge.Challenge
	return s.sendAttempt(staleLogin), nil
}

// prepareForeignChallenge prepares a login in which the host responds to a challenge that was
// issued to another host.
func prepareForeignChallenge(ctx context.Context, s *Scenario) (Attempt, error) {
	c, err := s.Second.Challenge(ctx, s.Server, s.Role)
	if err != nil {
		return nil, err
	}
	l := s.newLogin()
	if c.Kind == attest.KindActivate {
		if l.Secret, err = s.Second.Activate(c.Credential); err != nil {
			return nil, err
		}
	}
	m, err := s.Host.Answer(c, l)
	return s.sendAttempt(m), err
}

// prepareOutdatedAKLogin prepares a login that uses an outdated AK. The host gets a challenge for its
// pinned AK. Before it responds, a second login makes the server pin a different AK.
func prepareOutdatedAKLogin(ctx context.Context, s *Scenario) (Attempt, error) {
	hostWithNewAK := s.Host.Clone()
	if err := hostWithNewAK.NewAK(); err != nil {
		return nil, err
	}
	s.Host.Counters.Clock += 1000
	m, err := s.buildLoginRequest(ctx, s.Host, s.newLogin())
	if err != nil {
		return nil, err
	}
	return s.sendAttempt(m), s.LoginHonestly(ctx, hostWithNewAK)
}

func audienceAttacks() []Attack {
	wrongAudienceAttack := func(name string, rewrite func(string) string) Attack {
		return loginAttack("audience/"+name, threatRelay, attest.RuleAudience, func(s *Scenario, l *Login) { l.Audience = rewrite(s.Audience) })
	}
	return []Attack{
		wrongAudienceAttack("another server", func(string) string { return "https://evil.example:8200||auth/tpm" }),
		wrongAudienceAttack("another mount", func(a string) string { return a + "2" }),
		wrongAudienceAttack("below the mount", func(a string) string { return a + "/" }),
		wrongAudienceAttack("another namespace", func(a string) string { return strings.Replace(a, "|", "|other/", 1) }),
		wrongAudienceAttack("another scheme", func(a string) string { return strings.Replace(a, "https:", "http:", 1) }),
		wrongAudienceAttack("another port", func(a string) string { return strings.Replace(a, "|", "1|", 1) }),
		wrongAudienceAttack("upper case", strings.ToUpper),
		wrongAudienceAttack("part of it", func(a string) string { return a[:len(a)-1] }),
		wrongAudienceAttack("two in one", func(a string) string { return a + "," + a }),
		loginAttack("audience/rewritten by the relay", threatRelay, attest.RuleFreshness, func(s *Scenario, l *Login) {
			l.Audience = "https://evil.example:8200||auth/tpm"
			l.Message = func(m *attest.LoginRequest) { m.Audience = s.Audience }
		}).withFirstLoginRule(attest.RuleEKAK),
		loginAttack("audience/rewritten by the host", threatRelay, attest.RuleFreshness, func(_ *Scenario, l *Login) {
			l.Message = func(m *attest.LoginRequest) { m.Audience = "https://evil.example:8200||auth/tpm" }
		}).withFirstLoginRule(attest.RuleEKAK),
	}
}
