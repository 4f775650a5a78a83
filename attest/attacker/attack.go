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

// Attack is one thing that a server must refuse, and by which rule.
type Attack struct {
	Name   string // group/what is bent
	Threat string // the attack it is an instance of, in words
	Rule   attest.Rule
	// First is the rule when the host's AK is not pinned; as Rule when empty.
	First attest.Rule
	// Also counts as refused: where the message can be read so or so.
	Also []attest.Rule

	// Pinned, ReadsLog, OtherRole: makes sense only in such a [Setting].
	Pinned, ReadsLog, OtherRole bool

	// Prepare plays all that comes before and must succeed, and gives the attempt
	// itself.
	Prepare func(ctx context.Context, s *Scene) (Attempt, error)
}

// Attempt sends the message, or the last of several, that must be refused.
type Attempt func(ctx context.Context) (*Answer, error)

// Attacks is the table of all attacks; names are unique.
func Attacks() []Attack {
	return slices.Concat(
		freshnessAttacks(), audienceAttacks(), signatureAttacks(), quoteAttacks(), bindingAttacks(),
		akAttacks(), akEncodingAttacks(), ekAKBindingAttacks(), ekCertificateAttacks(), chainAttacks(), weakEKAttacks(), uncertifiedAttacks(),
		selectionAttacks(), pcrDigestAttacks(), logEncodingAttacks(), logContentAttacks(), osSeparatorAttacks(),
		keyAttacks(), certificationAttacks(), cloneAttacks(),
		admissionAttacks(), sizeAttacks(), requestSyntaxAttacks(), loginSyntaxAttacks(), textAttacks(),
	)
}

// Applies reports whether the attack makes sense in a setting.
func (a Attack) Applies(s Setting) bool {
	return (s.Pinned || !a.Pinned) && (s.ReadsLog || !a.ReadsLog) && (s.OtherRole != "" || !a.OtherRole)
}

// Run plays the attack in a scene of its own. It gives nil if the server refused
// it as it should and the host itself, which did nothing, still gets in.
func (a Attack) Run(ctx context.Context, s *Scene) error {
	attempt, err := a.Prepare(ctx, s)
	if err != nil {
		return fmt.Errorf("prepare: %w", err)
	}
	resp, err := attempt(ctx)
	if err != nil {
		return fmt.Errorf("attempt: %w", err)
	}
	if err := a.Judge(resp, s.Pinned); err != nil {
		return err
	}
	if err := s.Honest(ctx, s.Host); err != nil {
		return fmt.Errorf("after the attack: %w", err)
	}
	return nil
}

// Judge gives nil if an answer is exactly the refusal that must come: one rule,
// its status, no word more and nothing of what a host is after.
func (a Attack) Judge(resp *Answer, pinned bool) error {
	want := a.Rule
	if !pinned && a.First != "" {
		want = a.First
	}
	got := resp.Rule()
	switch {
	case resp.In():
		return errors.New("got in")
	case isPresent(resp.Data):
		return fmt.Errorf("got %s", resp.Data)
	case got == "" || got != want && !slices.Contains(a.Also, got):
		return fmt.Errorf("want rule %s: %w", want, &RefusedError{Answer: resp})
	case resp.Status != got.Status():
		return fmt.Errorf("want HTTP %d: %w", got.Status(), &RefusedError{Answer: resp})
	default:
		return nil
	}
}

// sendAttempt is an attempt that sends this login.
func (s *Scene) sendAttempt(m *attest.LoginRequest) Attempt {
	return func(ctx context.Context) (*Answer, error) { return sendLogin(ctx, s.Server, m) }
}

// loginAttempt is an attempt that plays a whole login and gives the last answer.
func (s *Scene) loginAttempt(t *TPM, l Login) Attempt {
	return func(ctx context.Context) (*Answer, error) { return t.attestOnce(ctx, s.Server, l) }
}

// buildLoginRequest has a TPM answer a challenge of its own.
func (s *Scene) buildLoginRequest(ctx context.Context, t *TPM, l Login) (*attest.LoginRequest, error) {
	c, err := t.Challenge(ctx, s.Server, l.Role)
	if err != nil {
		return nil, err
	}
	return t.Answer(c, l)
}

// loginAttack is an attack by a login of the enrolled host that lies somewhere.
func loginAttack(name, threat string, rule attest.Rule, tamper func(*Scene, *Login)) Attack {
	return Attack{Name: name, Threat: threat, Rule: rule, Prepare: func(ctx context.Context, s *Scene) (Attempt, error) {
		l := s.newLogin()
		tamper(s, &l)
		m, err := s.buildLoginRequest(ctx, s.Host, l)
		return s.sendAttempt(m), err
	}}
}

// loginRequestAttack is an attack that bends the login's message.
func loginRequestAttack(name, threat string, rule attest.Rule, mutate func(*attest.LoginRequest)) Attack {
	return loginAttack(name, threat, rule, func(_ *Scene, l *Login) { l.Message = mutate })
}

// quoteAttack is an attack that bends the quote before it is signed.
func quoteAttack(name, threat string, rule attest.Rule, mutate func(*Attestation)) Attack {
	return loginAttack(name, threat, rule, func(_ *Scene, l *Login) { l.Quote = mutate })
}

// challengeRequestAttack is an attack that bends the request for a challenge.
func challengeRequestAttack(name, threat string, rule attest.Rule, mutate func(*Scene, *attest.ChallengeRequest) error) Attack {
	return Attack{Name: name, Threat: threat, Rule: rule, Prepare: func(_ context.Context, s *Scene) (Attempt, error) {
		m, err := s.Host.Request(s.Role)
		if err == nil {
			err = mutate(s, m)
		}
		if err != nil {
			return nil, err
		}
		message, err := json.Marshal(m)
		return func(ctx context.Context) (*Answer, error) { return s.Server.Challenge(ctx, message) }, err
	}}
}

// challengeJSONAttack is an attack that bends the JSON of the request for a challenge.
func challengeJSONAttack(name, threat string, rule attest.Rule, mutate func(map[string]any)) Attack {
	return Attack{Name: name, Threat: threat, Rule: rule, Prepare: func(_ context.Context, s *Scene) (Attempt, error) {
		m, err := s.Host.Request(s.Role)
		if err != nil {
			return nil, err
		}
		message, err := mutateJSON(m, mutate)
		return func(ctx context.Context) (*Answer, error) { return s.Server.Challenge(ctx, message) }, err
	}}
}

// loginJSONAttack is an attack that bends the JSON of a login.
func loginJSONAttack(name, threat string, rule attest.Rule, mutate func(map[string]any)) Attack {
	return Attack{Name: name, Threat: threat, Rule: rule, Prepare: func(ctx context.Context, s *Scene) (Attempt, error) {
		m, err := s.buildLoginRequest(ctx, s.Host, s.newLogin())
		if err != nil {
			return nil, err
		}
		message, err := mutateJSON(m, mutate)
		return func(ctx context.Context) (*Answer, error) { return s.Server.Login(ctx, message) }, err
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

// withFirstLoginRule gives the rule for a host whose AK is not pinned.
func (a Attack) withFirstLoginRule(rule attest.Rule) Attack {
	a.First = rule
	return a
}

// withAlternativeRules gives rules that count too.
func (a Attack) withAlternativeRules(rules ...attest.Rule) Attack {
	a.Also = rules
	return a
}
