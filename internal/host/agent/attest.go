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

// A loginAttempt logs in with a TPM quote that attests this host and binds its keys. It may repeat
// the challenge and login requests for the same claim. See [loginAttempt.shouldRetry].
type loginAttempt struct {
	prover       *host.Prover
	claim        host.Claim
	enrolment    *enrolment           // nil without a ticket
	retriedRules map[attest.Rule]bool // rules that have already caused a retry
	deadline     time.Time            // end of the retries for failing nodes; zero until a node fails
}

// attestAndLogIn returns the step that attests this host and gets a token for a role of the auth
// method. The ticket may be nil.
func (r *renewal) attestAndLogIn(role string, ticket *TicketFile) func(context.Context) error {
	return func(ctx context.Context) error {
		attempt := &loginAttempt{prover: r.prover, claim: host.Claim{Role: role, WantedName: r.agent.config.OpenBao.WantedName}}
		if ticket != nil {
			attempt.enrolment = &enrolment{file: ticket, bao: r.agent.bao, log: r.agent.log}
		}
		err := r.runLoginExchange(ctx, attempt)
		for err != nil && ctx.Err() == nil && attempt.shouldRetry(err) {
			err = r.restartLogin(ctx, attempt, err)
		}
		if ticket != nil {
			err = attempt.enrolment.finish(err)
		}
		if err == nil {
			err = step.Wrap(StepTPM, "", r.prover.ConfirmLogin())
		}
		r.tpmID = r.prover.TPMID()
		step.ErrorOf(err).TPMID = r.tpmID
		return err
	}
}

// restartLogin repeats the login exchange. If the SRK has changed, it first generates new keys.
func (r *renewal) restartLogin(ctx context.Context, attempt *loginAttempt, cause error) error {
	r.agent.log.Info("starting over", "cause", cause)
	if errors.Is(cause, host.ErrStorage) {
		if err := r.invalidateSRK(ctx, cause); err != nil {
			return err
		}
		if err := r.generateKeys(ctx); err != nil {
			return err
		}
	}
	return r.runLoginExchange(ctx, attempt)
}

// runLoginExchange performs the two round trips of the protocol: the challenge and the login.
func (r *renewal) runLoginExchange(ctx context.Context, attempt *loginAttempt) error {
	r.stopwatch.begin(StepTPM)
	request, err := r.prover.Request(ctx, attempt.claim.Role)
	if err != nil {
		return step.Wrap(StepTPM, "", err)
	}
	r.stopwatch.begin(StepChallenge)
	challenge, node, err := r.agent.bao.Challenge(ctx, *request)
	if err != nil {
		return step.Wrap(StepChallenge, "", err)
	}
	r.stopwatch.begin(StepTPM)
	login, err := r.prover.Login(ctx, attempt.claimFor(node, r.orders), challenge)
	if err != nil {
		return step.Wrap(StepTPM, "", err)
	}
	r.stopwatch.begin(StepLogin)
	r.session, err = r.agent.bao.Login(ctx, node, *login)
	if step.RuleOf(err) == attest.RulePCRSelection {
		if cause := host.CheckQuoteHasPCRs(login, challenge.PCRSelection); cause != nil { // only the host can detect this cause
			err = fmt.Errorf("%w: %w", err, cause)
		}
	}
	return step.Wrap(StepLogin, "", err)
}

// claimFor returns the claim to send to a node, including the public keys of the orders.
func (l *loginAttempt) claimFor(node bao.Node, orders []*order) host.Claim {
	claim := l.claim
	claim.Audience = node.Audience
	if l.enrolment != nil {
		claim.Ticket = func(ctx context.Context) (attest.Ticket, error) { return l.enrolment.unwrapTicket(ctx, node) }
	}
	for _, o := range orders {
		claim.Keys = append(claim.Keys, o.key.SPKI())
		if blob := o.key.Resident(); blob != nil {
			setKey(&claim.Resident, string(o.key.SPKI()), *blob)
		}
	}
	return claim
}

// loginRetryTimeout limits the retries of a login while OpenBao nodes fail. A single request tries
// its addresses for the same time.
const loginRetryTimeout = 30 * time.Second

// shouldRetry reports whether repeating the exchange, starting with a new challenge, can help. It
// allows a retry in these cases:
//
//   - The server has requested a retry. Each rule gets one retry.
//   - The node that issued the challenge has failed, and no other process can accept that
//     challenge. Retries continue for loginRetryTimeout.
//   - The request described the TPM from a cached record that may be stale.
//   - The SRK differs from the recorded SRK. This gets one retry.
//   - An older server may have rejected the intermediates that the TPM stores. This gets one retry.
func (l *loginAttempt) shouldRetry(err error) bool {
	var baoErr *bao.Error
	switch {
	case errors.Is(err, host.ErrStartOver):
		return l.firstRetryFor("")
	case errors.Is(err, host.ErrStorage):
		return l.firstRetryFor(attest.RuleKey)
	case !errors.As(err, &baoErr):
		return false
	case baoErr.Kind == bao.KindRefused && baoErr.NeedsNewChallenge():
		l.claim.Measurements = l.claim.Measurements || baoErr.Rule == attest.RuleEventLogNeeded
		return l.firstRetryFor(baoErr.Rule)
	case baoErr.NeedsNewChallenge():
		if l.deadline.IsZero() {
			l.deadline = time.Now().Add(loginRetryTimeout)
		}
		return time.Now().Before(l.deadline)
	default:
		// Each of these calls changes what the prover sends next, and reports whether it had any effect.
		if staleRecordRules[baoErr.Rule] && l.prover.DiscardCachedKeys() {
			return true
		}
		return ekChainRules[baoErr.Rule] && l.prover.LeaveOutChain()
	}
}

// firstRetryFor records a retry for rule, and reports whether it is the first retry for that rule.
func (l *loginAttempt) firstRetryFor(rule attest.Rule) bool {
	first := !l.retriedRules[rule]
	setKey(&l.retriedRules, rule, true)
	return first
}

// staleRecordRules are the rules that a login can violate if the cached record of the TPM's keys is
// stale.
var staleRecordRules = map[attest.Rule]bool{
	attest.RuleEKCertificate: true, attest.RuleEKWeak: true, attest.RuleEKAK: true,
	attest.RuleAKShape: true, attest.RuleAKHierarchy: true, attest.RuleSignature: true,
	attest.RuleHostUnknown: true, attest.RuleTPMTaken: true, attest.RulePending: true,
	attest.RuleHostDisabled: true,
}

// ekChainRules are the rules under which a server may reject the EK intermediates that a TPM
// stores.
var ekChainRules = map[attest.Rule]bool{attest.RuleSize: true, attest.RuleEKCertificate: true}
