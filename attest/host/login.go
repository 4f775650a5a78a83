// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/big"
	"slices"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
)

// A Claim holds the inputs of a login, other than the state of the machine.
type Claim struct {
	Role     string // the role that was passed to Request
	Audience string // the server address as dialed; see attest.Audience
	// Keys holds the DER SubjectPublicKeyInfo of each key to be certified, in any order. It may be
	// empty.
	Keys [][]byte
	// Resident holds the key blob for each element of Keys that resides in this TPM. The map is
	// keyed by DER SubjectPublicKeyInfo. The AK certifies each of these keys with TPM2_Certify.
	Resident map[string]tpm.Blob

	// Measurements adds the PCR values and the event log to the login. Set it after the server has
	// responded with event-log-needed. It costs one TPM2_PCR_Read for every eight PCRs.
	Measurements bool
	// Ticket, if set, returns the ticket that enrols this host, or nil if there is no ticket. Login
	// calls this function as late as possible, after credential activation and just before the AK
	// signs. Login may call it more than once.
	Ticket func(context.Context) (attest.Ticket, error)
	// WantedName suggests a host name to the operator who approves new hosts.
	WantedName string
}

// errFetchTicket wraps errors from Claim.Ticket, so that they are not mistaken for a problem with the
// TPM's keys.
var errFetchTicket = errors.New("get ticket")

// Login builds the response to a challenge, which must belong to the most recent [Prover.Request].
// With a recorded persistent AK and a challenge of kind "known", it sends one TPM2_Quote, plus one
// TPM2_Certify for each resident key that is still loaded.
//
// If the attempt fails and the keys came from the record, Login reads them from the TPM and tries
// once more. It returns [ErrStartOver] if they differ from the keys in the request. It returns
// [ErrStorage] if a resident key is not a child of the SRK that [Prover.Storage] returned.
func (p *Prover) Login(ctx context.Context, claim Claim, challenge *attest.Challenge) (*attest.LoginRequest, error) {
	if err := challenge.Check(); err != nil {
		return nil, fmt.Errorf("check challenge: %w", err)
	}
	if p.keys == nil {
		return nil, errors.New("answer challenge: none was requested")
	}
	login, err := p.buildLoginRequest(ctx, claim, challenge)
	if err == nil || p.keysFromTPM || !mayBeKeyProblem(ctx, err) {
		return login, err
	}
	previousKeys := p.keys
	if refreshErr := p.refreshKeys(ctx); refreshErr != nil {
		return nil, errors.Join(err, refreshErr)
	}
	if !p.keys.equal(previousKeys) {
		return nil, ErrStartOver
	}
	return p.buildLoginRequest(ctx, claim, challenge)
}

// mayBeKeyProblem reports whether err could be caused by a wrong or outdated EK or AK. It returns
// false if err is known to have a different cause, or if ctx is done.
func mayBeKeyProblem(ctx context.Context, err error) bool {
	if tpm.NeedsPowerCycle(err) {
		return false
	}
	for _, unrelatedErr := range []error{tpm.ErrNoResponse, tpm.ErrBusy, ErrEventLog, ErrPCRChanged, ErrStorage, errFetchTicket} {
		if errors.Is(err, unrelatedErr) {
			return false
		}
	}
	return ctx.Err() == nil
}

func (p *Prover) buildLoginRequest(ctx context.Context, claim Claim, challenge *attest.Challenge) (*attest.LoginRequest, error) {
	login := &attest.LoginRequest{
		V:          attest.Version,
		Role:       claim.Role,
		Challenge:  challenge.Challenge,
		Audience:   claim.Audience,
		Keys:       slices.SortedFunc(slices.Values(claim.Keys), bytes.Compare),
		WantedName: claim.WantedName,
	}
	err := p.withAK(ctx, func(ak tpm.Key) error {
		secret, err := p.challengeSecret(ctx, ak, challenge)
		if err != nil {
			return err
		}
		defer clear(secret)
		return p.addEvidence(ctx, ak, claim, challenge, secret, login)
	})
	if err != nil {
		return nil, fmt.Errorf("answer challenge: %w", err)
	}
	if err := login.Check(); err != nil {
		return nil, fmt.Errorf("answer challenge: %w", err)
	}
	return login, nil
}

// challengeSecret returns the challenge's secret (S in attest/PROTOCOL.md). A challenge of kind
// "known" contains the secret in plaintext. Otherwise challengeSecret decrypts it with
// TPM2_ActivateCredential, which requires the EK and AK that the server encrypted it for.
func (p *Prover) challengeSecret(ctx context.Context, ak tpm.Key, challenge *attest.Challenge) (secret []byte, err error) {
	if challenge.Kind == attest.KindKnown {
		return bytes.Clone(challenge.Nonce), nil
	}
	credential := tpm.Credential{Blob: challenge.Credential.Blob, Secret: challenge.Credential.Secret}
	err = p.tpm.WithPrimary(ctx, p.keys.ek.primary(), func(ek tpm.Key) (err error) {
		secret, err = p.tpm.ActivateCredential(ctx, ak, ek, p.keys.ek.keyType.policyBranches, credential)
		return err
	})
	if err == nil && len(secret) != attest.SecretSize {
		return nil, fmt.Errorf("activate credential: the secret has %d bytes", len(secret))
	}
	return secret, err
}

// addEvidence adds the ticket, the key certifications, the event log hash and the quote to login.
// It checks that the expected AK signed the quote.
func (p *Prover) addEvidence(ctx context.Context, ak tpm.Key, claim Claim, challenge *attest.Challenge, secret []byte, login *attest.LoginRequest) error {
	log, err := p.readEventLog()
	if err != nil {
		return err
	}
	if claim.Ticket != nil {
		if login.Ticket, err = claim.Ticket(ctx); err != nil {
			return fmt.Errorf("%w: %w", errFetchTicket, err)
		}
	}
	hash := hashEventLog(log)
	boundData := attest.Binding{
		Kind: challenge.Kind, Secret: secret, Audience: login.Audience, Keys: login.Keys, EventLogHash: hash, Ticket: login.Ticket,
	}
	if err := p.certifyResidentKeys(ctx, ak, claim, boundData, login); err != nil {
		return err
	}
	qualifyingData := attest.QuoteBinding(boundData)
	login.EventLogHash = hash[:]
	if !claim.Measurements {
		return p.quote(ctx, ak, qualifyingData, challenge.PCRSelection, login)
	}
	login.EventLog = log
	return p.quoteWithPCRs(ctx, ak, qualifyingData, challenge.PCRSelection, login)
}

// quote runs TPM2_Quote, stores the result in login, and verifies the signature against the
// expected AK.
func (p *Prover) quote(ctx context.Context, ak tpm.Key, qualifyingData [sha256.Size]byte, selection attest.Selection, login *attest.LoginRequest) (err error) {
	login.Quote, login.Signature, err = p.tpm.Quote(ctx, ak, qualifyingData[:], selection.TPM())
	// A TPM quotes no PCRs for an inactive bank, but returns TPM_RC_HASH for an unknown hash
	// algorithm. Treat both cases alike by quoting an empty selection.
	if errors.Is(err, tpm2.TPMRCHash) {
		login.Quote, login.Signature, err = p.tpm.Quote(ctx, ak, qualifyingData[:], tpm2.TPMLPCRSelection{})
	}
	if err != nil {
		return err
	}
	return verifyAKSignature(p.keys.ak, login.Quote, login.Signature)
}

// verifyAKSignature verifies the AK's signature over a TPMS_ATTEST. The host uses it to detect an
// outdated TPM record and to check the SRK's certification. The server verifies logins
// independently and more strictly.
func verifyAKSignature(ak *attest.AK, quote, signature []byte) error {
	parsed, err := tpm2.Unmarshal[tpm2.TPMTSignature](signature)
	if err != nil {
		return fmt.Errorf("read signature: %w", err)
	}
	ecc, err := parsed.Signature.ECDSA()
	if err != nil {
		return fmt.Errorf("read signature: %w", err)
	}
	digest := sha256.Sum256(quote)
	r := new(big.Int).SetBytes(ecc.SignatureR.Buffer)
	s := new(big.Int).SetBytes(ecc.SignatureS.Buffer)
	if !ecdsa.Verify(ak.Key(), digest[:], r, s) {
		return errors.New("the quote is signed by another key")
	}
	return nil
}
