// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"funlab.casa/omen/attest"
)

// Attack describes a request that a server must reject, and the rule that the server must report.
type Attack struct {
	Name   string // has the format "group/tampered value"
	Threat string // description of the threat that the attack exercises
	Rule   attest.Rule
	// First replaces Rule as the expected rule on a host's first login, when the server has not
	// pinned the AK yet. If First is empty, Rule applies.
	First attest.Rule
	// Also lists other acceptable rules, for requests that a server can reasonably reject in more
	// than one way.
	Also []attest.Rule

	// Pinned, ReadsLog and OtherRole are the attack's requirements. If one is true, the attack
	// applies only if the [Setting] field of the same name is set.
	Pinned, ReadsLog, OtherRole bool
	needsSignedBoot             bool

	// Prepare runs the preliminary steps, which must succeed, and returns the attempt that the
	// server must reject.
	Prepare func(ctx context.Context, s *Scenario) (Attempt, error)
}

// Attempt sends the request that the server must reject and returns the response. If it sends
// several requests, the last one must be rejected.
type Attempt func(ctx context.Context) (*Response, error)

// Attacks returns all attacks. Their names are unique.
func Attacks() []Attack {
	return slices.Concat(
		freshnessAttacks(), audienceAttacks(), signatureAttacks(), quoteAttacks(), bindingAttacks(),
		akAttacks(), akEncodingAttacks(), ekAKBindingAttacks(), ekCertificateAttacks(), chainAttacks(), weakEKAttacks(), uncertifiedEKAttacks(),
		pcrSelectionAttacks(), pcrDigestAttacks(), logEncodingAttacks(), logContentAttacks(), osSeparatorAttacks(),
		keyAttacks(), certificationAttacks(), cloneAttacks(), signedBootAttacks(),
		admissionAttacks(), sizeAttacks(), requestSyntaxAttacks(), loginSyntaxAttacks(), unsafeTextAttacks(),
	)
}

// Applies reports whether s meets the attack's requirements.
func (a Attack) Applies(s Setting) bool {
	return (s.Pinned || !a.Pinned) && (s.ReadsLog || !a.ReadsLog) && (s.OtherRole != "" || !a.OtherRole) &&
		(s.EnforceSignedBoot != nil || !a.needsSignedBoot)
}

// Run runs the attack in s, which must not be shared with other attacks. It returns nil if the
// server rejects the attack as expected and the legitimate host can still log in afterward.
func (a Attack) Run(ctx context.Context, s *Scenario) error {
	attempt, err := a.Prepare(ctx, s)
	if err != nil {
		return fmt.Errorf("prepare: %w", err)
	}
	resp, err := attempt(ctx)
	if err != nil {
		return fmt.Errorf("attempt: %w", err)
	}
	if err := a.CheckResponse(resp, s.Pinned); err != nil {
		return err
	}
	if err := s.LoginHonestly(ctx, s.Host); err != nil {
		return fmt.Errorf("after the attack: %w", err)
	}
	return nil
}

// CheckResponse returns nil if resp is exactly the expected refusal. It checks, in order, that:
//
//   - resp contains no token
//   - resp contains no challenge
//   - resp has a single error, which names an expected rule and nothing else
//   - the HTTP status matches that rule
func (a Attack) CheckResponse(resp *Response, pinned bool) error {
	want := a.Rule
	if !pinned && a.First != "" {
		want = a.First
	}
	got := resp.Rule()
	switch {
	case resp.HasToken():
		return errors.New("got in")
	case isPresent(resp.Data):
		return fmt.Errorf("got %s", resp.Data)
	case got == "" || (got != want && !slices.Contains(a.Also, got)):
		return fmt.Errorf("want rule %s: %w", want, &RefusedError{Answer: resp})
	case resp.Status != got.Status():
		return fmt.Errorf("want HTTP %d: %w", got.Status(), &RefusedError{Answer: resp})
	default:
		return nil
	}
}

// sendAttempt returns an Attempt that sends the prepared login request m.
func (s *Scenario) sendAttempt(m *attest.LoginRequest) Attempt {
	return func(ctx context.Context) (*Response, error) { return sendLogin(ctx, s.Server, m) }
}

// loginAttempt returns an Attempt that requests a challenge, logs in as t, and returns the last
// response.
func (s *Scenario) loginAttempt(t *TPM, l Login) Attempt {
	return func(ctx context.Context) (*Response, error) { return t.attestOnce(ctx, s.Server, l) }
}

// buildLoginRequest requests a fresh challenge for t and returns t's login request for it, without
// sending the request.
func (s *Scenario) buildLoginRequest(ctx context.Context, t *TPM, l Login) (*attest.LoginRequest, error) {
	c, err := t.Challenge(ctx, s.Server, l.Role)
	if err != nil {
		return nil, err
	}
	return t.Answer(c, l)
}

// loginAttack returns an attack in which the enrolled host logs in with parameters modified by
// tamper.
func loginAttack(name, threat string, rule attest.Rule, tamper func(*Scenario, *Login)) Attack {
	return Attack{Name: name, Threat: threat, Rule: rule, Prepare: func(ctx context.Context, s *Scenario) (Attempt, error) {
		l := s.newLogin()
		tamper(s, &l)
		m, err := s.buildLoginRequest(ctx, s.Host, l)
		return s.sendAttempt(m), err
	}}
}

// loginRequestAttack returns an attack that mutates the login request after it has been signed.
func loginRequestAttack(name, threat string, rule attest.Rule, mutate func(*attest.LoginRequest)) Attack {
	return loginAttack(name, threat, rule, func(_ *Scenario, l *Login) { l.Message = mutate })
}

// quoteAttack returns an attack that mutates the quote before it is signed.
func quoteAttack(name, threat string, rule attest.Rule, mutate func(*Attestation)) Attack {
	return loginAttack(name, threat, rule, func(_ *Scenario, l *Login) { l.Quote = mutate })
}

// challengeRequestAttack returns an attack that mutates the challenge request.
func challengeRequestAttack(name, threat string, rule attest.Rule, mutate func(*Scenario, *attest.ChallengeRequest) error) Attack {
	return Attack{Name: name, Threat: threat, Rule: rule, Prepare: func(_ context.Context, s *Scenario) (Attempt, error) {
		m, err := s.Host.Request(s.Role)
		if err == nil {
			err = mutate(s, m)
		}
		if err != nil {
			return nil, err
		}
		message, err := json.Marshal(m)
		return func(ctx context.Context) (*Response, error) { return s.Server.Challenge(ctx, message) }, err
	}}
}

// challengeJSONAttack returns an attack that mutates the JSON fields of the challenge request.
func challengeJSONAttack(name, threat string, rule attest.Rule, mutate func(map[string]any)) Attack {
	return Attack{Name: name, Threat: threat, Rule: rule, Prepare: func(_ context.Context, s *Scenario) (Attempt, error) {
		m, err := s.Host.Request(s.Role)
		if err != nil {
			return nil, err
		}
		message, err := mutateJSON(m, mutate)
		return func(ctx context.Context) (*Response, error) { return s.Server.Challenge(ctx, message) }, err
	}}
}

// loginJSONAttack returns an attack that mutates the JSON fields of the login request.
func loginJSONAttack(name, threat string, rule attest.Rule, mutate func(map[string]any)) Attack {
	return Attack{Name: name, Threat: threat, Rule: rule, Prepare: func(ctx context.Context, s *Scenario) (Attempt, error) {
		m, err := s.buildLoginRequest(ctx, s.Host, s.newLogin())
		if err != nil {
			return nil, err
		}
		message, err := mutateJSON(m, mutate)
		return func(ctx context.Context) (*Response, error) { return s.Server.Login(ctx, message) }, err
	}}
}

func mutateJSON(message any, mutate func(map[string]any)) ([]byte, error) {
	b, err := json.Marshal(message)
	if err != nil {
		return nil, err
	}
	fields := map[string]any{}
	if err := json.Unmarshal(b, &fields); err != nil {
		return nil, err
	}
	mutate(fields)
	return json.Marshal(fields)
}

// withFirstLoginRule returns a copy of a that expects rule if the host's AK is not pinned yet.
func (a Attack) withFirstLoginRule(rule attest.Rule) Attack {
	a.First = rule
	return a
}

// withAlternativeRules returns a copy of a that also accepts a refusal with any of the given rules.
func (a Attack) withAlternativeRules(rules ...attest.Rule) Attack {
	a.Also = rules
	return a
}
