// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	jsonv1 "encoding/json"
	"encoding/json/v2"
	"log/slog"
	"regexp"
	"strings"
)

// Version is the only protocol version that this package implements.
const Version = 1

// Size limits, in bytes unless noted otherwise. Each is enforced before the data is parsed.
const (
	MaxChallengeRequest = 64 << 10                 // JSON-encoded ChallengeRequest
	MaxLoginRequest     = 64<<10 + MaxEventLog*4/3 // JSON-encoded LoginRequest, with the log in base64

	MaxCertificate   = 4 << 10 // one DER certificate
	MaxIntermediates = 5       // number of certificates; Intel's chains need all five
	MaxEKPublic      = 512     // DER SubjectPublicKeyInfo
	MaxAKPublic      = 512
	MaxQuote         = 1 << 10
	MaxSignature     = 600
	MaxChallenge     = 512 // sealed challenge
	MaxKeys          = 16  // number of keys bound to one quote
	MaxKey           = 256 // one DER SubjectPublicKeyInfo
	MaxAudience      = 512
	MaxEventLog      = 1 << 20
	MaxPCRValue      = 64 // one PCR digest
	MaxWantedName    = 63
	TicketSize       = 32
	SecretSize       = 32 // the challenge's secret or nonce (S in attest/PROTOCOL.md)
)

// Kind specifies how a challenge delivers its secret to the host.
type Kind string

const (
	// KindActivate means that the secret is encrypted. Only the TPM that holds both the EK and the
	// given AK can recover it (TPM 2.0 Part 1, "Credential Protection").
	KindActivate Kind = "activate"
	// KindKnown means that the secret is sent in plaintext, because an earlier login has already
	// activated the AK.
	KindKnown Kind = "known"
)

// ChallengeRequest is the first message that a host sends. It contains no secrets, and the server
// does not trust its contents yet.
type ChallengeRequest struct {
	V             int      `json:"v"`
	Role          string   `json:"role"`
	EKCertificate []byte   `json:"ek_certificate,omitempty"` // DER, without NV padding
	EKPublic      []byte   `json:"ek_public,omitempty"`      // DER SubjectPublicKeyInfo, if there is no certificate
	Intermediates [][]byte `json:"intermediates,omitempty"`  // DER, starting with the EK's issuer
	AKPublic      []byte   `json:"ak_public"`                // marshaled TPMT_PUBLIC
}

// Challenge is the server's response to a [ChallengeRequest].
type Challenge struct {
	Challenge    []byte      `json:"challenge"` // opaque to the host; single use, valid for 60 s
	PCRSelection Selection   `json:"pcr_selection"`
	Kind         Kind        `json:"kind"`
	Credential   *Credential `json:"credential,omitempty"` // encrypted secret, for KindActivate
	Nonce        []byte      `json:"nonce,omitempty"`      // plaintext secret, for KindKnown
}

// Credential is the output of TPM2_MakeCredential (TPM 2.0 Part 3, 12.6).
type Credential struct {
	Blob   []byte `json:"blob"`   // TPM2B_ID_OBJECT without its size field
	Secret []byte `json:"secret"` // TPM2B_ENCRYPTED_SECRET without its size field
}

// LoginRequest is the second message that a host sends. It carries the TPM's proof for a
// [Challenge].
type LoginRequest struct {
	V            int      `json:"v"`
	Role         string   `json:"role"`
	Challenge    []byte   `json:"challenge"` // sealed challenge, as received
	Audience     string   `json:"audience"`  // in the format of [Audience]
	Quote        []byte   `json:"quote"`     // marshaled TPMS_ATTEST
	Signature    []byte   `json:"signature"` // the AK's TPMT_SIGNATURE over Quote
	EventLogHash []byte   `json:"event_log_hash"`
	Keys         [][]byte `json:"keys"` // DER SubjectPublicKeyInfo, ascending, no duplicates

	// Certify optionally proves that keys reside in the TPM. If present, it has one element for
	// each element of Keys. The element is null if the host offers no proof for that key.
	Certify []*Certification `json:"certify,omitempty"`
	// PCRs and EventLog are sent only after the server has responded with "event-log-needed". PCRs
	// holds the values of the selected PCRs, in the order of the selection. EventLog is the log
	// whose hash was quoted, and is empty if the firmware provides no log.
	PCRs     [][]byte `json:"pcrs,omitempty"`
	EventLog []byte   `json:"event_log,omitempty"`
	// Ticket is a single-use secret with which a new host enrols itself.
	Ticket Ticket `json:"ticket,omitempty"`
	// WantedName is the name that the host suggests for itself. It is only shown to the operator
	// who reviews the pending queue.
	WantedName string `json:"wanted_name,omitempty"`
	// LoginKeySignature is the Ed25519 signature of Quote by the host's login key, if it has one.
	LoginKeySignature []byte `json:"login_key_signature,omitempty"`
	// LoginKey offers the public half of that key. The server records it if the host has no key yet.
	LoginKey string `json:"login_key,omitempty"`
	// LoginKeyVolatile is true if a reboot may delete the offered key.
	LoginKeyVolatile bool `json:"login_key_volatile,omitempty"`
}

// Certification is the output of TPM2_Certify for one key (TPM 2.0 Part 3, 18.2).
type Certification struct {
	Info      []byte `json:"info"`      // marshaled TPMS_ATTEST
	Signature []byte `json:"signature"` // the AK's TPMT_SIGNATURE over Info
}

// Ticket is a single-use secret of TicketSize random bytes that enrols a host. It is sent in the
// login and bound to the quote. It is redacted when printed or logged.
type Ticket []byte

// String implements [fmt.Stringer] and redacts the ticket.
func (Ticket) String() string { return "[ticket]" }

// GoString implements [fmt.GoStringer] and redacts the ticket.
func (Ticket) GoString() string { return "[ticket]" }

// LogValue implements [slog.LogValuer] and redacts the ticket.
func (Ticket) LogValue() slog.Value { return slog.StringValue("[ticket]") }

// roleNamePattern is OpenBao's GenericNameRegex, restricted to lower case and 128 characters.
var roleNamePattern = regexp.MustCompile(`^[a-z0-9_]([a-z0-9_.-]{0,126}[a-z0-9_])?$`)

// DecodeChallengeRequest decodes a single JSON message and validates it with
// [ChallengeRequest.Check]. Every error is a *Refusal with the rule "size" or "syntax".
func DecodeChallengeRequest(b []byte) (*ChallengeRequest, error) {
	m := new(ChallengeRequest)
	if err := decodeStrict(b, MaxChallengeRequest, m); err != nil {
		return nil, err
	}
	return m, m.Check()
}

// DecodeLoginRequest decodes a single JSON message and validates it with [LoginRequest.Check].
// Every error is a *Refusal with the rule "size" or "syntax".
func DecodeLoginRequest(b []byte) (*LoginRequest, error) {
	m := new(LoginRequest)
	if err := decodeStrict(b, MaxLoginRequest, m); err != nil {
		return nil, err
	}
	return m, m.Check()
}

// decodeStrict unmarshals b into dst. It rejects input that is longer than limit, has unknown,
// miscased or duplicate fields, or continues after the JSON value.
func decodeStrict(b []byte, limit int, dst any) error {
	if len(b) > limit {
		return Refuse(RuleSize, "message has %d bytes", len(b))
	}
	// Base64 may contain line breaks, which tools such as base64(1) insert by default.
	if err := json.Unmarshal(b, dst, json.RejectUnknownMembers(true), jsonv1.ParseBytesWithLooseRFC4648(true)); err != nil {
		return Refuse(RuleSyntax, "%v", err)
	}
	return nil
}

// Check validates that the message is complete and within the size limits. It checks the version,
// the role name, the intermediates, the EK and the AK, in that order.
func (m *ChallengeRequest) Check() error {
	if err := checkVersionAndRole(m.V, m.Role); err != nil {
		return err
	}
	if len(m.Intermediates) > MaxIntermediates {
		return Refuse(RuleSize, "too many intermediates: %d", len(m.Intermediates))
	}
	for _, der := range m.Intermediates {
		if err := checkBytes("intermediate", der, MaxCertificate); err != nil {
			return err
		}
	}
	if err := m.checkEK(); err != nil {
		return err
	}
	return checkBytes("ak_public", m.AKPublic, MaxAKPublic)
}

// checkEK requires either an EK certificate, or an EK public key without any certificates.
func (m *ChallengeRequest) checkEK() error {
	if m.EKPublic == nil {
		return checkBytes("ek_certificate", m.EKCertificate, MaxCertificate)
	}
	if m.EKCertificate != nil || m.Intermediates != nil {
		return Refuse(RuleSyntax, "ek_public and ek_certificate are mutually exclusive")
	}
	return checkBytes("ek_public", m.EKPublic, MaxEKPublic)
}

// Check validates that a host can respond to the challenge. It checks, in order, that:
//
//   - the sealed challenge is present and within its size limit
//   - the PCR selection is valid
//   - the fields for the challenge's kind are set, and those for the other kind are not
func (c *Challenge) Check() error {
	if err := checkBytes("challenge", c.Challenge, MaxChallenge); err != nil {
		return err
	}
	if err := c.PCRSelection.Check(); err != nil {
		return err
	}
	switch {
	case c.Kind == KindActivate && c.Credential != nil && c.Nonce == nil:
		if err := checkBytes("credential blob", c.Credential.Blob, 256); err != nil {
			return err
		}
		return checkBytes("credential secret", c.Credential.Secret, 512)
	case c.Kind == KindKnown && c.Credential == nil && len(c.Nonce) == SecretSize:
		return nil
	default:
		return Refuse(RuleSyntax, "challenge of kind %q has missing or unexpected fields", c.Kind)
	}
}

// Check validates that the message is complete and within the size limits. It checks, in order:
//
//   - the version and the role name
//   - the sizes of the challenge, quote, signature and audience
//   - the characters of the audience
//   - the length of the event log hash
//   - the login key and its signature
//   - the keys and their certifications
//   - the PCR values and the event log
//   - the ticket and the wanted name
func (m *LoginRequest) Check() error {
	if err := checkVersionAndRole(m.V, m.Role); err != nil {
		return err
	}
	for _, f := range []struct {
		name  string
		value []byte
		max   int
	}{
		{"challenge", m.Challenge, MaxChallenge},
		{"quote", m.Quote, MaxQuote},
		{"signature", m.Signature, MaxSignature},
		{"audience", []byte(m.Audience), MaxAudience},
	} {
		if err := checkBytes(f.name, f.value, f.max); err != nil {
			return err
		}
	}
	if strings.ContainsFunc(m.Audience, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return Refuse(RuleSyntax, "audience must be printable ASCII")
	}
	if len(m.EventLogHash) != sha256.Size {
		return Refuse(RuleSyntax, "event_log_hash has %d bytes", len(m.EventLogHash))
	}
	if err := m.checkLoginKey(); err != nil {
		return err
	}
	if err := checkKeys(m.Keys); err != nil {
		return err
	}
	if err := m.checkCertify(); err != nil {
		return err
	}
	if err := m.checkMeasurements(); err != nil {
		return err
	}
	return m.checkEnrolment()
}

// maxLoginKey limits the text of an offered login key, in bytes.
const maxLoginKey = 128

func (m *LoginRequest) checkLoginKey() error {
	switch {
	case m.LoginKeySignature != nil && len(m.LoginKeySignature) != ed25519.SignatureSize:
		return Refuse(RuleSyntax, "login_key_signature has %d bytes", len(m.LoginKeySignature))
	case len(m.LoginKey) > maxLoginKey:
		return Refuse(RuleSize, "login_key has %d bytes", len(m.LoginKey))
	case m.LoginKey != "" && m.LoginKeySignature == nil:
		return Refuse(RuleSyntax, "login_key needs login_key_signature")
	case m.LoginKeyVolatile && m.LoginKey == "":
		return Refuse(RuleSyntax, "login_key_volatile needs login_key")
	}
	return nil
}

func (m *LoginRequest) checkCertify() error {
	if m.Certify == nil {
		return nil
	}
	if len(m.Certify) != len(m.Keys) {
		return Refuse(RuleSyntax, "%d certifications for %d keys", len(m.Certify), len(m.Keys))
	}
	for _, c := range m.Certify {
		if c == nil {
			continue
		}
		if err := checkBytes("certify info", c.Info, MaxQuote); err != nil {
			return err
		}
		if err := checkBytes("certify signature", c.Signature, MaxSignature); err != nil {
			return err
		}
	}
	return nil
}

func (m *LoginRequest) checkMeasurements() error {
	if len(m.PCRs) > MaxPCR+1 || len(m.EventLog) > MaxEventLog {
		return Refuse(RuleSize, "%d PCR values, event log has %d bytes", len(m.PCRs), len(m.EventLog))
	}
	for _, value := range m.PCRs {
		if err := checkBytes("PCR value", value, MaxPCRValue); err != nil {
			return err
		}
	}
	if m.EventLog != nil && m.PCRs == nil {
		return Refuse(RuleSyntax, "event_log requires pcrs")
	}
	return nil
}

func (m *LoginRequest) checkEnrolment() error {
	if m.Ticket != nil && len(m.Ticket) != TicketSize {
		return Refuse(RuleSyntax, "ticket has %d bytes", len(m.Ticket))
	}
	if m.WantedName != "" {
		return CheckHostName(m.WantedName)
	}
	return nil
}

func checkVersionAndRole(v int, role string) error {
	if v != Version {
		return Refuse(RuleSyntax, "unsupported version %d", v)
	}
	return CheckRoleName(role)
}

// CheckRoleName validates a role name. Every error is a *Refusal with the rule "size" or "syntax".
func CheckRoleName(role string) error {
	if len(role) > 128 {
		return Refuse(RuleSize, "role name has %d bytes", len(role))
	}
	if !roleNamePattern.MatchString(role) {
		return Refuse(RuleSyntax, "role name")
	}
	return nil
}

func checkBytes(name string, b []byte, limit int) error {
	if len(b) == 0 {
		return Refuse(RuleSyntax, "%s is missing", name)
	}
	if len(b) > limit {
		return Refuse(RuleSize, "%s has %d bytes", name, len(b))
	}
	return nil
}

func checkKeys(keys [][]byte) error {
	if len(keys) > MaxKeys {
		return Refuse(RuleSize, "too many keys: %d", len(keys))
	}
	for i, k := range keys {
		if err := checkBytes("key", k, MaxKey); err != nil {
			return err
		}
		if i > 0 && bytes.Compare(keys[i-1], k) >= 0 {
			return Refuse(RuleSyntax, "keys must be in ascending order without duplicates")
		}
	}
	return nil
}
