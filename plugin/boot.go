// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
)

// What a token says about the boot.
const (
	bootAccepted   = "accepted"    // an enforced check accepted it
	bootMonitored  = "monitored"   // it was judged and nothing was enforced
	bootNotChecked = "not-checked" // there is nothing to judge it by, or nothing was measured
)

// baseline is a record of what machines may have booted.
type baseline struct {
	bootpolicy.Baseline

	storedHash [sha256.Size]byte
}

func (b *baseline) setStoredHash(sum [sha256.Size]byte) { b.storedHash = sum }

// verdictRecord is what was last said about a host's boot under one role, for operators.
type verdictRecord struct {
	At       time.Time           `json:"at"`
	TPMID    attest.TPMID        `json:"tpm_id,omitempty"` // of the machine; v0.1.0 did not store it
	Verdict  *bootpolicy.Verdict `json:"verdict"`
	State    *bootpolicy.State   `json:"state"`
	StateID  string              `json:"state_id"`
	Firmware uint64              `json:"firmware"`
	Policy   string              `json:"policy"` // hash of what it was judged by

	// Before is the last state with PCRs where State has none: what moves meanwhile shows.
	Before *bootpolicy.State `json:"before,omitempty"`
	// Moved is what the last boot with other values differed in from the one before.
	Moved   []bootpolicy.Move `json:"moved,omitempty"`
	MovedAt time.Time         `json:"moved_at,omitzero"`
}

// trackPCRChanges takes over what moved from the report before, or finds it.
func (r *verdictRecord) trackPCRChanges(prev *verdictRecord) {
	if prev == nil || prev.State == nil || prev.TPMID != "" && prev.TPMID != r.TPMID {
		return
	}
	r.Moved, r.MovedAt = prev.Moved, prev.MovedAt
	if r.State.QuotesNothing() {
		r.Before = prev.lastQuotedState()
		if prev.State.QuotesNothing() {
			return
		}
	}
	if moved := bootpolicy.Moves(r.State, prev.lastQuotedState()); len(moved) > 0 {
		r.Moved, r.MovedAt = moved, r.At
	}
}

// lastQuotedState is the last state with PCRs that is known; nil where there was none.
func (r *verdictRecord) lastQuotedState() *bootpolicy.State {
	switch {
	case r == nil || r.State == nil:
		return nil
	case r.State.QuotesNothing():
		return r.Before
	}
	return r.State
}

// minVerdictInterval is how often a host that is refused can leave another report.
const minVerdictInterval = time.Minute

// checkBoot judges what the host booted. It gives a verdict to keep when it was
// not kept before, and leaves a report where it says something new. A quote over no PCR
// fails every check (pcr-selection). In this order:
//
//   - the same digest was accepted before, under the same policy, and still is
//   - the quote's digest alone decides, or values and log are wanted with the next
//     login (event-log-needed)
//   - values hash to the quote's digest (pcr-digest), the log explains them
//     (event-log)
//   - the enforced checks (boot-policy)
func (b *backend) checkBoot(ctx context.Context, rd recordReader, a *admission, p proof) (*acceptedVerdict, error) {
	policy, policyHash, err := loadBootPolicy(ctx, rd, a)
	if err != nil {
		return nil, err
	}
	if !policy.Needs().Digest {
		a.bootStatus = bootNotChecked
		return nil, nil
	}
	now, digest := b.wallClock(), p.pcrDigest()
	if cached, ok := a.cachedVerdict(p.request.Role); ok && cached.isValidFor(policyHash, digest, now) {
		a.bootStatus, a.wouldRefuse = cached.Boot, cached.WouldRefuse
		return nil, nil
	}
	state, err := b.observeBootState(ctx, rd, policy, p, now)
	if err != nil {
		return nil, err
	}
	verdict := policy.Judge(state, now)
	if err := b.recordVerdict(ctx, rd, a, p, &verdictRecord{Verdict: verdict, State: state, Policy: policyHash}); err != nil {
		return nil, err
	}
	if err := verdict.Err(); err != nil {
		return nil, err
	}
	return a.acceptBoot(policy, policyHash, digest, verdict), nil
}

// pcrDigest is the digest over the quoted PCRs in hex; "" where the quote covers none, so that
// nobody takes it for that of a boot.
func (p proof) pcrDigest() string {
	if p.quote.Unmeasured {
		return ""
	}
	return hex.EncodeToString(p.quote.PCRDigest[:])
}

func (a *admission) cachedVerdict(role string) (acceptedVerdict, bool) {
	if a.pin == nil {
		return acceptedVerdict{}, false
	}
	verdict, ok := a.pin.Accepted[role]
	return verdict, ok
}

func (v acceptedVerdict) isValidFor(policyHash, digest string, now time.Time) bool {
	return v.Policy == policyHash && v.Digest == digest && (v.Until.IsZero() || now.Before(v.Until))
}

func (a *admission) acceptBoot(policy *bootpolicy.Policy, policyHash, digest string, v *bootpolicy.Verdict) *acceptedVerdict {
	a.bootStatus = bootMonitored
	if digest == "" {
		a.bootStatus = bootNotChecked // and no check is enforced
	}
	for _, mode := range []bootpolicy.Mode{policy.PCRValues, policy.SecureBoot, policy.SecureBootKeys, policy.BootComponents} {
		if mode == bootpolicy.Enforce {
			a.bootStatus = bootAccepted
		}
	}
	for _, check := range v.WouldRefuse {
		a.wouldRefuse = append(a.wouldRefuse, string(check))
	}
	return &acceptedVerdict{Policy: policyHash, Digest: digest, Boot: a.bootStatus, Until: v.Until, WouldRefuse: a.wouldRefuse}
}

// loadBootPolicy is what the role and the host's record demand, and a hash of all that
// it goes by: a verdict holds under the same hash only.
func loadBootPolicy(ctx context.Context, rd recordReader, a *admission) (*bootpolicy.Policy, string, error) {
	r := a.role
	policy := &bootpolicy.Policy{
		PCRValues: r.mode(bootpolicy.PCRValues), SecureBoot: r.mode(bootpolicy.SecureBoot),
		SecureBootKeys: r.mode(bootpolicy.SecureBootKeys), BootComponents: r.mode(bootpolicy.BootComponents),
		HostDigests: a.record.PCRDigests,
	}
	if len(a.record.PCRDigests) > 0 {
		policy.PCRValues = bootpolicy.Enforce
	}
	h := sha256.New()
	_, _ = fmt.Fprintf(h, "%q", []bootpolicy.Mode{ // a hash never errs
		policy.PCRValues, policy.SecureBoot, policy.SecureBootKeys, policy.BootComponents,
	})
	_, _ = fmt.Fprintf(h, "%q %v", r.PCRBank, r.PCRs)
	for _, name := range r.Baselines {
		bl, err := get[baseline](ctx, rd, baselinePrefix+name)
		if err != nil {
			return nil, "", err
		}
		if bl == nil {
			bl = new(baseline) // accepts nothing
		}
		policy.Baselines = append(policy.Baselines, bl.Baseline)
		h.Write(bl.storedHash[:])
	}
	_, _ = fmt.Fprintf(h, "%q", a.record.PCRDigests)
	return policy, hex.EncodeToString(h.Sum(nil)), nil
}

// observeBootState is what the login says about the boot: the digest where no check has more
// to say, else values and log, which the host sends when it is asked to. A log that
// explains nothing counts for nothing where no enforced check reads it: what is
// monitored refuses nobody, and the verdict says why.
func (b *backend) observeBootState(ctx context.Context, rd recordReader, policy *bootpolicy.Policy, p proof, now time.Time) (*bootpolicy.State, error) {
	m, selection := p.request, p.challenge.selection
	if p.quote.Unmeasured {
		return bootpolicy.NothingQuoted(selection), nil
	}
	if m.PCRs == nil {
		state := bootpolicy.FromDigest(selection, p.quote.PCRDigest)
		if v := policy.Judge(state, now); !policy.Needs().Log && v.Accepted && len(v.WouldRefuse) == 0 {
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
	var state *bootpolicy.State
	if size := len(m.EventLog); size > cfg.MaxEventLog {
		err = attest.Refuse(attest.RuleSize, "event log has %d bytes, the limit is %d", size, cfg.MaxEventLog)
	} else {
		state, err = bootpolicy.Observe(selection, m.PCRs, p.quote.PCRDigest, m.EventLog)
	}
	if err != nil && !policy.EnforcesLog() {
		return bootpolicy.Unexplained(selection, m.PCRs, p.quote.PCRDigest, err)
	}
	return state, err
}

// checkEventLogHash wants the log that was quoted, if one was.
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

// recordVerdict leaves a report if it says something else than the one before. Where only
// the digest is known now, what was known of the same digest stays.
//
// A host that is refused leaves one a minute at most: moving a PCR costs it nothing.
func (b *backend) recordVerdict(ctx context.Context, rd recordReader, a *admission, p proof, next *verdictRecord) error {
	key := verdictPrefix + a.hostName + "/" + p.request.Role
	next.At, next.StateID = b.wallClock().UTC().Truncate(time.Second), next.State.ID()
	next.Firmware, next.TPMID = p.quote.Firmware, a.tpmID
	prev, err := get[verdictRecord](ctx, rd, key)
	if err != nil {
		return err
	}
	if prevState := prev.lastQuotedState(); prevState != nil && len(next.State.Values) == 0 && prevState.SameValues(next.State) {
		next.State, next.StateID = prevState, prevState.ID()
	}
	if prev == nil || !prev.equivalent(next) && !prev.isRateLimited(next) {
		next.trackPCRChanges(prev)
		a.addAuditWrite(func(ctx context.Context, s logical.Storage) error { return save(ctx, s, key, next) })
	}
	return nil
}

// isRateLimited reports whether a host that is refused says something else within a
// minute, under the same policy.
func (r *verdictRecord) isRateLimited(next *verdictRecord) bool {
	return !r.Verdict.Accepted && !next.Verdict.Accepted && r.Policy == next.Policy && next.At.Sub(r.At) < minVerdictInterval
}

// belongsTo reports whether a report is about the machine that logs in as h. A host that
// its certificate names has no TPM ID before it is let in, and nobody else gets so far
// as to leave a report. Where v0.1.0 did not say whose it is, it is the host's once that
// was accepted under the role: from then on nobody else writes there.
func (r *verdictRecord) belongsTo(ctx context.Context, s logical.Storage, h *host, role string) (bool, error) {
	if r.TPMID != "" {
		return h.primaryTPMID() == "" || h.primaryTPMID() == r.TPMID, nil
	}
	p, err := load[pin](ctx, s, pinPrefix+string(h.primaryTPMID()))
	if err != nil || p == nil {
		return false, err
	}
	_, wasAccepted := p.Accepted[role]
	return wasAccepted, nil
}

// equivalent reports whether two reports differ in nothing but their time and what is a
// remark in the state.
func (r *verdictRecord) equivalent(other *verdictRecord) bool {
	encoded, err := json.Marshal(r.Verdict)
	otherEncoded, otherErr := json.Marshal(other.Verdict)
	return err == nil && otherErr == nil && bytes.Equal(encoded, otherEncoded) &&
		r.StateID == other.StateID && r.Firmware == other.Firmware && r.TPMID == other.TPMID
}
