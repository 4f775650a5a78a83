// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
)

// observeBootState derives the state of the role's PCRs from a login. If the login has only the quote's
// digest, that digest must pass all checks, and no check may need the event log. Otherwise the error asks
// the host to retry with its PCR values and event log.
//
// If no enforced check reads the log, an invalid or oversized log is ignored, because checks in
// monitor mode must never reject a login. The verdict then records why the log was ignored.
func (b *backend) observeBootState(ctx context.Context, rd recordReader, a *admission, policy *bootpolicy.Policy, p proof, now time.Time) (*bootpolicy.State, error) {
	m := p.request
	selection := a.role.selection()
	if p.quote.Unmeasured {
		return bootpolicy.NothingQuoted(selection), nil
	}
	if m.PCRs == nil {
		state := bootpolicy.FromDigest(selection, p.quote.PCRDigest)
		v := policy.Evaluate(state, now)
		if a.hostRecord.SignedBoot == nil && !policy.Needs().Log && v.Accepted && len(v.WouldRefuse) == 0 {
			return state, nil
		}
		return nil, attest.Refuse(attest.RuleEventLogNeeded, "no verdict yet for PCR digest %x", p.quote.PCRDigest)
	}
	cfg, err := getConfig(ctx, rd)
	if err != nil {
		return nil, err
	}
	if err := checkEventLogHash(m); err != nil {
		return nil, err
	}
	// The host may have quoted more PCRs than the role has. Verify all values before selecting some.
	if _, err := bootpolicy.Observe(p.challenge.selection, m.PCRs, p.quote.PCRDigest, nil); err != nil {
		return nil, err
	}
	values, digest := p.valuesOf(selection.PCRs)
	var state *bootpolicy.State
	if size := len(m.EventLog); size > cfg.MaxEventLog {
		err = attest.Refuse(attest.RuleSize, "event log has %d bytes, the limit is %d", size, cfg.MaxEventLog)
	} else {
		state, err = bootpolicy.Observe(selection, values, digest, m.EventLog)
	}
	if err != nil && !policy.EnforcesLog() {
		return bootpolicy.ObserveIgnoringLog(selection, values, digest, err)
	}
	return state, err
}

// valuesOf returns the values of some of the quoted PCRs, and the digest that a quote over only these
// would have. The caller must have verified the values in the request.
func (p proof) valuesOf(pcrs []int) (values [][]byte, digest [sha256.Size]byte) {
	for i, pcr := range p.challenge.selection.PCRs {
		if slices.Contains(pcrs, pcr) {
			values = append(values, p.request.PCRs[i])
		}
	}
	return values, sha256.Sum256(slices.Concat(values...))
}

// checkEventLogHash checks that the request's event log matches the hash that the quote covers. A
// zero hash means that the request must contain no log.
func checkEventLogHash(m *attest.LoginRequest) error {
	zeroHash := [sha256.Size]byte{}
	switch {
	case m.EventLog == nil && !slices.Equal(m.EventLogHash, zeroHash[:]):
		return attest.Refuse(attest.RuleEventLogNeeded, "quote covers an event log, but none was sent")
	case m.EventLog != nil && sha256.Sum256(m.EventLog) != [sha256.Size]byte(m.EventLogHash):
		return attest.Refuse(attest.RuleEventLog, "event log does not match the quoted hash")
	}
	return nil
}
