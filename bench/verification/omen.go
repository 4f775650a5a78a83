// SPDX-License-Identifier: Apache-2.0

package verification

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/bench/proof"
	"funlab.casa/omen/internal/shared/loginkey"
)

var audiences = []string{proof.Audience}

// omenFirstLogin does the server's work for a host's first login, starting from the decoded
// requests. It parses the AK, verifies the EK chain, creates the credential, verifies the quote,
// the PCR values and the event log, and evaluates a boot policy that pins PCR values, boot loader
// and kernel.
func omenFirstLogin(p *proof.Proof, policy *bootpolicy.Policy) error {
	ak, err := attest.ParseAK(p.Request.AKPublic)
	if err != nil {
		return err
	}
	ek, err := verify.CheckEK(p.Request.EKCertificate, p.Request.Intermediates, p.Roots, time.Now())
	if err != nil {
		return err
	}
	secret := make([]byte, attest.SecretSize)
	_, _ = rand.Read(secret)
	if _, err := verify.Credential(rand.Reader, ek, ak, secret); err != nil {
		return err
	}
	quote, err := verify.Login(&p.Login, p.Challenge, audiences)
	if err != nil {
		return err
	}
	state, err := parseBootState(p, quote)
	if err != nil {
		return err
	}
	if verdict := policy.Evaluate(state, time.Now()); !verdict.Accepted {
		return fmt.Errorf("boot refused: %v", verdict)
	}
	return nil
}

// parseBootState checks the event log against its quoted hash, and returns the boot state that the log
// describes.
func parseBootState(p *proof.Proof, quote *verify.Quote) (*bootpolicy.State, error) {
	if sha256.Sum256(p.Login.EventLog) != [sha256.Size]byte(p.Login.EventLogHash) {
		return nil, errors.New("the event log is not the quoted one")
	}
	return bootpolicy.Observe(p.Challenge.Selection, p.Login.PCRs, quote.PCRDigest, p.Login.EventLog)
}

// bootPolicyFor returns a boot policy that accepts only the boot in p.
func bootPolicyFor(p *proof.Proof) (*bootpolicy.Policy, error) {
	quote, err := verify.Login(&p.Login, p.Challenge, audiences)
	if err != nil {
		return nil, err
	}
	state, err := parseBootState(p, quote)
	if err != nil {
		return nil, err
	}
	return &bootpolicy.Policy{
		PCRValues: bootpolicy.Enforce, BootComponents: bootpolicy.Enforce,
		SecureBoot: bootpolicy.Monitor, SecureBootKeys: bootpolicy.Monitor,
		Baselines: []bootpolicy.Baseline{{Entries: []bootpolicy.Entry{{State: *state, From: "bench"}}}},
	}, nil
}

// omenRenewal does the server's work for the login of a known host, starting from the decoded
// requests. It hashes the EK certificate instead of verifying it, because the server caches the
// verification result by that hash.
func omenRenewal(p *proof.Proof) error {
	hash := sha256.Sum256(p.Request.EKCertificate)
	ak, err := attest.ParseAK(p.Request.AKPublic)
	if err != nil || hash == [sha256.Size]byte{} {
		return err
	}
	challenge := p.Challenge
	// The sealed challenge stores only the AK's point, so the server has to rebuild the key.
	if challenge.AK, err = attest.AKFromPoint(ak.Point()); err != nil {
		return err
	}
	_, err = verify.Login(&p.Login, challenge, audiences)
	return err
}

// newRenewalWithLoginKey returns [omenRenewal] for a host that signs its quotes with key.
func newRenewalWithLoginKey(p *proof.Proof, key ed25519.PrivateKey) func() error {
	public := loginkey.PublicOf(key)
	signature := loginkey.Sign(key, p.Login.Quote)
	return func() error {
		if !public.Verify(p.Login.Quote, signature) {
			return errors.New("the login key's signature is invalid")
		}
		return omenRenewal(p)
	}
}
