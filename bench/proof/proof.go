// SPDX-License-Identifier: Apache-2.0

package proof

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"fmt"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/attest/verify"
)

// A Proof holds the data of one login: the host's challenge and login requests, and the server-side
// state of the challenge.
type Proof struct {
	Request   attest.ChallengeRequest
	Challenge verify.Challenge
	Login     attest.LoginRequest
	Roots     *verify.Roots // vendor CAs, as an operator would configure them
}

// pcrSelection lists the quoted PCRs, which cover firmware, boot loader and kernel.
var pcrSelection = attest.Selection{Bank: "sha256", PCRs: []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}}

// FirstLogin returns the proof of a host's first login. It uses credential activation with the EK,
// and sends the PCR values and the event log with the quote.
func (m *Machine) FirstLogin(ctx context.Context) (*Proof, error) {
	p, err := m.prove(ctx, attest.KindActivate)
	if err != nil {
		return nil, err
	}
	p.Login.EventLog = m.Log
	for _, pcr := range pcrSelection.PCRs {
		value, err := m.tpm.PCR(pcr, tpm2.TPMAlgSHA256)
		if err != nil {
			return nil, err
		}
		p.Login.PCRs = append(p.Login.PCRs, value)
	}
	return p, nil
}

// Renewal returns the proof of a known host's login, which contains only a quote.
func (m *Machine) Renewal(ctx context.Context) (*Proof, error) {
	return m.prove(ctx, attest.KindKnown)
}

func (m *Machine) prove(ctx context.Context, kind attest.Kind) (p *Proof, err error) {
	prover, err := m.openProver(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, prover.Close()) }()
	request, err := prover.Request(ctx, "bench")
	if err != nil {
		return nil, err
	}
	p = &Proof{Request: *request}
	challenge, err := p.issueChallenge(m, kind)
	if err != nil {
		return nil, err
	}
	login, err := prover.Login(ctx, host.Claim{Role: "bench", Audience: Audience}, challenge)
	if err != nil {
		return nil, err
	}
	p.Login = *login
	return p, nil
}

// issueChallenge creates the challenge that the server would send, and stores the server's state in
// p.
func (p *Proof) issueChallenge(m *Machine, kind attest.Kind) (*attest.Challenge, error) {
	var err error
	if p.Roots, err = m.vendorRoots(); err != nil {
		return nil, err
	}
	ak, err := attest.ParseAK(p.Request.AKPublic)
	if err != nil {
		return nil, err
	}
	secret := make([]byte, attest.SecretSize)
	_, _ = rand.Read(secret)
	p.Challenge = verify.Challenge{Kind: kind, AK: ak, Secret: secret, Selection: pcrSelection}
	c := &attest.Challenge{Challenge: make([]byte, sha256.Size), PCRSelection: pcrSelection, Kind: kind, Nonce: secret}
	if kind == attest.KindKnown {
		return c, nil
	}
	ek, err := verify.CheckEK(p.Request.EKCertificate, nil, p.Roots, time.Now())
	if err != nil {
		return nil, fmt.Errorf("check EK: %w", err)
	}
	c.Nonce = nil
	c.Credential, err = verify.Credential(rand.Reader, ek, ak, secret)
	return c, err
}

// vendorRoots returns the vendor's CAs as roots for virtual TPMs.
func (m *Machine) vendorRoots() (*verify.Roots, error) {
	return verify.ParseRoots(map[attest.EKClass][]byte{attest.ClassVirtual: encodePEM(m.Root.Raw)}, encodePEM(m.Issuer.Raw))
}

func encodePEM(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}
