// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// Login holds the parameters of one login. Its function fields are hooks for tampering. If a hook
// is nil, the host performs that step honestly.
type Login struct {
	Role, Audience string
	Keys           [][]byte // DER SubjectPublicKeyInfo of keys that the AK does not certify
	Resident       []*Key   // keys that the AK certifies
	Measured       bool     // whether to send the PCR values and the event log
	Ticket         attest.Ticket
	WantedName     string
	Secret         []byte // if not nil, overrides the challenge's secret

	// Binding mutates the values that the quote is bound to.
	Binding func(*attest.Binding)
	// Quote mutates the quote before the AK signs it.
	Quote func(*Attestation)
	// CertifyBinding mutates the values that the key certifications are bound to.
	CertifyBinding func(*attest.Binding)
	// Certify mutates each key certification before the AK signs it.
	Certify func(*Attestation)
	// Sign, if set, signs the quote and the key certifications in place of the AK.
	Sign func(raw []byte) ([]byte, error)
	// Log mutates the event log before it is hashed for the quote.
	Log func([]byte) []byte
	// Message mutates the finished login request.
	Message func(*attest.LoginRequest)
}

// Request returns the TPM's challenge request for role.
func (t *TPM) Request(role string) (*attest.ChallengeRequest, error) {
	m := &attest.ChallengeRequest{V: attest.Version, Role: role, AKPublic: bytes.Clone(t.AK.Public)}
	if t.EKCertificate != nil {
		m.EKCertificate = bytes.Clone(t.EKCertificate)
		m.Intermediates = slices.Clone(t.Intermediates)
		return m, nil
	}
	var err error
	m.EKPublic, err = t.EKPublic()
	return m, err
}

// Answer builds the login request for the challenge c, applying the parameters and hooks in l.
func (t *TPM) Answer(c *attest.Challenge, l Login) (*attest.LoginRequest, error) {
	b, err := t.newBinding(c, l)
	if err != nil {
		return nil, err
	}
	m := &attest.LoginRequest{
		V: attest.Version, Role: l.Role, Challenge: bytes.Clone(c.Challenge), Audience: b.Audience,
		Keys: b.Keys, Ticket: b.Ticket, WantedName: l.WantedName, EventLogHash: make([]byte, sha256.Size),
	}
	if err := t.addMeasurements(m, c.PCRSelection, l); err != nil {
		return nil, err
	}
	b.EventLogHash = [sha256.Size]byte(m.EventLogHash)
	if m.Certify, err = t.certifyResidentKeys(b, l); err != nil {
		return nil, err
	}
	if l.Binding != nil {
		l.Binding(&b)
	}
	extraData := attest.QuoteBinding(b)
	quote := t.Quote(extraData[:], c.PCRSelection)
	if l.Quote != nil {
		l.Quote(&quote)
	}
	m.Quote = quote.Bytes()
	if m.Signature, err = t.sign(m.Quote, l); err != nil {
		return nil, err
	}
	if t.LoginKey != nil {
		m.LoginKey = "ed25519-" + hex.EncodeToString(t.LoginKey[ed25519.SeedSize:])
		m.LoginKeySignature = ed25519.Sign(t.LoginKey, append([]byte("omen/1/login-key\x00"), m.Quote...))
		m.LoginKeyVolatile = t.LoginKeyVolatile
	}
	if l.Message != nil {
		l.Message(m)
	}
	return m, nil
}

// newBinding returns the values that the quote is bound to, except for the event log hash.
func (t *TPM) newBinding(c *attest.Challenge, l Login) (attest.Binding, error) {
	b := attest.Binding{Kind: c.Kind, Secret: c.Nonce, Audience: l.Audience, Keys: slices.Clone(l.Keys), Ticket: l.Ticket}
	for _, k := range l.Resident {
		b.Keys = append(b.Keys, k.SPKI)
	}
	slices.SortFunc(b.Keys, bytes.Compare)
	var err error
	switch {
	case l.Secret != nil:
		b.Secret = l.Secret
	case c.Kind == attest.KindActivate:
		b.Secret, err = t.Activate(c.Credential)
	}
	return b, err
}

func (t *TPM) addMeasurements(m *attest.LoginRequest, s attest.Selection, l Login) error {
	log, err := t.EventLog()
	if err != nil {
		return err
	}
	if l.Log != nil {
		log = l.Log(bytes.Clone(log))
	}
	if log != nil {
		h := sha256.Sum256(log)
		m.EventLogHash = h[:]
	}
	if l.Measured {
		m.PCRs = slices.Clone(t.pcrValues(s))
		m.EventLog = log
	}
	return nil
}

func (t *TPM) certifyResidentKeys(b attest.Binding, l Login) ([]*attest.Certification, error) {
	if l.Resident == nil {
		return nil, nil
	}
	list := make([]*attest.Certification, len(b.Keys))
	keys := b.Keys
	if l.CertifyBinding != nil {
		l.CertifyBinding(&b)
	}
	for _, k := range l.Resident {
		extraData := attest.CertifyBinding(b, k.SPKI)
		attestation := t.Certify(extraData[:], k.Name, tpm2.TPMRHOwner)
		if l.Certify != nil {
			l.Certify(&attestation)
		}
		info := attestation.Bytes()
		sig, err := t.sign(info, l)
		if err != nil {
			return nil, err
		}
		i, _ := slices.BinarySearchFunc(keys, k.SPKI, bytes.Compare)
		list[i] = &attest.Certification{Info: info, Signature: sig}
	}
	return list, nil
}

func (t *TPM) sign(raw []byte, l Login) ([]byte, error) {
	if l.Sign != nil {
		return l.Sign(raw)
	}
	return t.AK.Sign(raw)
}

// Challenge requests a challenge for role from s.
func (t *TPM) Challenge(ctx context.Context, s Server, role string) (*attest.Challenge, error) {
	m, err := t.Request(role)
	if err != nil {
		return nil, err
	}
	message, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	resp, err := s.Challenge(ctx, message)
	if err != nil {
		return nil, err
	}
	return resp.Challenge()
}

// Attest requests a challenge and logs in, as an honest client does. If the server responds with a
// retryable refusal, Attest retries once with a fresh challenge. The retry includes the PCR values
// and the event log if the server asked for them. Attest returns the server's last response, even
// if it is a refusal.
func (t *TPM) Attest(ctx context.Context, s Server, l Login) (*Response, error) {
	resp, err := t.attestOnce(ctx, s, l)
	if err != nil {
		return nil, err
	}
	if rule := resp.Rule(); rule.NeedsNewChallenge() {
		l.Measured = l.Measured || rule == attest.RuleEventLogNeeded
		return t.attestOnce(ctx, s, l)
	}
	return resp, nil
}

func (t *TPM) attestOnce(ctx context.Context, s Server, l Login) (*Response, error) {
	c, err := t.Challenge(ctx, s, l.Role)
	if refusedErr, ok := errors.AsType[*RefusedError](err); ok {
		return refusedErr.Answer, nil
	}
	if err != nil {
		return nil, err
	}
	m, err := t.Answer(c, l)
	if err != nil {
		return nil, fmt.Errorf("answer challenge: %w", err)
	}
	return sendLogin(ctx, s, m)
}

// sendLogin marshals m and sends it to the login endpoint of s.
func sendLogin(ctx context.Context, s Server, m *attest.LoginRequest) (*Response, error) {
	message, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	return s.Login(ctx, message)
}
