// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/step"
)

// A proof logs in with one quote that vouches for this host and its keys. It takes one or more
// conversations about the same claim, see [proof.again].
type proof struct {
	prover    *host.Prover
	claim     host.Claim
	enrolment *enrolment           // nil without a ticket
	said      map[attest.Rule]bool // reasons for which it has started over
	until     time.Time            // when it gives up on servers that do not answer; zero before the first
}

// logIn returns the step that logs in with a role of the auth method. The ticket may be nil.
func (r *renewal) logIn(role string, ticket *TicketFile) func(context.Context) error {
	return func(ctx context.Context) error {
		p := &proof{prover: r.prover, claim: host.Claim{Role: role, WantedName: r.agent.config.OpenBao.WantedName}}
		if ticket != nil {
			p.enrolment = &enrolment{file: ticket, bao: r.agent.bao, log: r.agent.log}
		}
		err := r.converse(ctx, p)
		for err != nil && ctx.Err() == nil && p.again(err) {
			err = r.startOver(ctx, p, err)
		}
		if ticket != nil {
			err = p.enrolment.end(err)
		}
		if err == nil {
			err = step.Wrap(StepTPM, "", r.prover.Accepted())
		}
		r.id = r.prover.TPMID()
		step.ErrorOf(err).TPMID = r.id
		return err
	}
}

// startOver makes new keys first if they are under another storage root than the one on record.
func (r *renewal) startOver(ctx context.Context, p *proof, cause error) error {
	r.agent.log.Info("starting over", "cause", cause)
	if errors.Is(cause, host.ErrStorage) {
		if err := r.forgetRoot(ctx, cause); err != nil {
			return err
		}
		if err := r.makeKeys(ctx); err != nil {
			return err
		}
	}
	return r.converse(ctx, p)
}

// converse makes the two round trips of the protocol.
func (r *renewal) converse(ctx context.Context, p *proof) error {
	r.watch.begin(StepTPM)
	request, err := r.prover.Request(ctx, p.claim.Role)
	if err != nil {
		return step.Wrap(StepTPM, "", err)
	}
	r.watch.begin(StepChallenge)
	challenge, node, err := r.agent.bao.Challenge(ctx, *request)
	if err != nil {
		return step.Wrap(StepChallenge, "", err)
	}
	r.watch.begin(StepTPM)
	login, err := r.prover.Login(ctx, p.claimAt(node, r.orders), challenge)
	if err != nil {
		return step.Wrap(StepTPM, "", err)
	}
	r.watch.begin(StepLogin)
	if r.session, err = r.agent.bao.Login(ctx, node, *login); step.RuleOf(err) == attest.RulePCRSelection {
		if cause := host.Unmeasured(login, challenge.PCRSelection); cause != nil { // only the host knows that
			err = fmt.Errorf("%w: %w", err, cause)
		}
	}
	return step.Wrap(StepLogin, "", err)
}

// claimAt returns the claim for one node, with the keys of the orders.
func (p *proof) claimAt(node bao.Node, orders []*order) host.Claim {
	claim := p.claim
	claim.Audience = node.Audience
	if p.enrolment != nil {
		claim.Ticket = func(ctx context.Context) (attest.Ticket, error) { return p.enrolment.open(ctx, node) }
	}
	for _, o := range orders {
		claim.Keys = append(claim.Keys, o.key.SPKI())
		if blob := o.key.Resident(); blob != nil {
			put(&claim.Resident, string(o.key.SPKI()), *blob)
		}
	}
	return claim
}

// patience is how long a login is retried while nodes fail. One request tries its addresses as long.
const patience = 30 * time.Second

// again decides whether one more conversation, from the challenge on, can help:
//
//   - the server asked for it; for each reason once
//   - the node that made the challenge cannot be had any more, and with it the
//     process that would take it; for half a minute
//   - what was said about the TPM came from a record that may be wrong
//   - the keys are not where that record says; once
//   - an older server may take no certificates that the TPM sends along; once
func (p *proof) again(err error) bool {
	var e *bao.Error
	switch {
	case errors.Is(err, host.ErrStartOver):
		return p.once("")
	case errors.Is(err, host.ErrStorage):
		return p.once(attest.RuleKey)
	case !errors.As(err, &e):
		return false
	case e.Kind == bao.KindRefused && e.StartOver():
		p.claim.Measurements = p.claim.Measurements || e.Rule == attest.RuleEventLogNeeded
		return p.once(e.Rule)
	case e.StartOver():
		if p.until.IsZero() {
			p.until = time.Now().Add(patience)
		}
		return time.Now().Before(p.until)
	default:
		return aboutKeys[e.Rule] && p.prover.Doubt() || aboutChain[e.Rule] && p.prover.LeaveOutChain()
	}
}

// once reports whether this reason is a new one.
func (p *proof) once(rule attest.Rule) bool {
	first := !p.said[rule]
	put(&p.said, rule, true)
	return first
}

// aboutKeys are the rules that a stale record of the TPM's keys can break.
var aboutKeys = map[attest.Rule]bool{
	attest.RuleEKCertificate: true, attest.RuleEKWeak: true, attest.RuleEKAK: true,
	attest.RuleAKShape: true, attest.RuleAKHierarchy: true, attest.RuleSignature: true,
	attest.RuleHostUnknown: true, attest.RuleTPMTaken: true, attest.RulePending: true,
	attest.RuleHostDisabled: true,
}

// aboutChain are the rules by which a server can refuse the certificates that a TPM
// keeps of its authorities.
var aboutChain = map[attest.Rule]bool{attest.RuleSize: true, attest.RuleEKCertificate: true}
