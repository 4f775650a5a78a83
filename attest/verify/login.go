// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"crypto/subtle"
	"slices"

	"funlab.casa/omen/attest"
)

// Challenge is the server's state for one login. The server seals this state into the challenge
// that it issues.
type Challenge struct {
	Kind      attest.Kind
	AK        *attest.AK
	Secret    []byte // the challenge's secret (S in attest/PROTOCOL.md)
	Selection attest.Selection
	// TakesUnmeasured makes [Login] accept a quote that covers no PCR. A TPM produces such a quote
	// if the bank is not active. The caller must check [Quote.Unmeasured], and must reject an
	// unmeasured login if any boot policy is enforced.
	TakesUnmeasured bool
}

// Login verifies a login request against the challenge that it responds to and the server's
// audiences, and returns the verified quote. It checks the following, in order, and returns a
// *[attest.Refusal] with the rule in parentheses:
//
//   - The message is complete and within the size limits (size, syntax).
//   - The AK signed the raw quote, with the scheme and hash of [attest.AKTemplate] (signature).
//   - The signed data is exactly one complete, TPM-generated quote (quote-type).
//   - The AK is a primary key of the endorsement hierarchy (ak-hierarchy).
//   - extraData binds the challenge's kind and secret, the audience, the keys, the event log hash
//     and the ticket. If the secret was encrypted, a mismatch means that the AK is not proven to be
//     in the same TPM as the EK (ek-ak). If it was sent in the clear, a mismatch means that a value
//     differs from what was quoted (freshness).
//   - The quote covers exactly the requested PCRs, or no PCR if c.TakesUnmeasured is set
//     (pcr-selection).
//   - The request's audience is in audiences (audience).
//   - Each key that has a certification was certified by the AK for this challenge (key).
//
// The caller must unseal the challenge beforehand, and decide afterward whether to admit the host.
// A key without a certification is bound to the quote, but is not proven to reside in the TPM.
func Login(m *attest.LoginRequest, c Challenge, audiences []string) (*Quote, error) {
	if err := m.Check(); err != nil {
		return nil, err
	}
	q, err := CheckQuote(m.Quote, m.Signature, c.AK)
	if err != nil {
		return nil, err
	}
	if err := checkBinding(q, m, c); err != nil {
		return nil, err
	}
	q.Unmeasured = c.TakesUnmeasured && q.coversNothing(c.Selection)
	if !q.Unmeasured && !q.coversExactly(c.Selection) {
		return nil, attest.Refuse(attest.RulePCRSelection, "quote covers other PCRs than requested")
	}
	if !slices.Contains(audiences, m.Audience) {
		return nil, attest.Refuse(attest.RuleAudience, "proof was made for the address %q: add it to audiences if it is yours", m.Audience)
	}
	if err := checkKeyCertifications(m, c); err != nil {
		return nil, err
	}
	return q, nil
}

// loginBinding returns the values that the quote and the key certifications of a login must be
// bound to.
func loginBinding(m *attest.LoginRequest, c Challenge) attest.Binding {
	b := attest.Binding{Kind: c.Kind, Secret: c.Secret, Audience: m.Audience, Keys: m.Keys, Ticket: m.Ticket}
	copy(b.EventLogHash[:], m.EventLogHash) // m.Check has ensured a length of 32 bytes
	return b
}

// checkBinding compares the quote's extraData with the expected binding in constant time. A single
// hash covers all bound values, so checkBinding cannot tell which value differs. It picks the
// refusal's rule by the kind of the challenge.
func checkBinding(q *Quote, m *attest.LoginRequest, c Challenge) error {
	want := attest.QuoteBinding(loginBinding(m, c))
	if subtle.ConstantTimeCompare(want[:], q.ExtraData) == 1 {
		return nil
	}
	if c.Kind == attest.KindActivate {
		return attest.Refuse(attest.RuleEKAK, "quote does not prove the secret of the challenge")
	}
	return attest.Refuse(attest.RuleFreshness, "quote does not match this challenge, audience, keys and event log")
}
