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

// Values of the boot field in a token's metadata.
const (
	bootAccepted   = "accepted"    // an enforced check accepted the boot
	bootMonitored  = "monitored"   // the boot was checked, but no check is enforced
	bootNotChecked = "not-checked" // no check is enabled, or the quote covers no PCR
)

// baseline is a stored list of boot states that hosts are allowed to have.
type baseline struct {
	bootpolicy.Baseline

	storedHash [sha256.Size]byte
}

func (b *baseline) setStoredHash(sum [sha256.Size]byte) { b.storedHash = sum }

// verdictRecord is the latest result of the boot checks for one host and role. It is stored for
// operators to read.
type verdictRecord struct {
	At       time.Time           `json:"at"`
	TPMID    attest.TPMID        `json:"tpm_id,omitempty"` // TPM that logged in; not stored by v0.1.0
	Verdict  *bootpolicy.Verdict `json:"verdict"`
	State    *bootpolicy.State   `json:"state"`
	StateID  string              `json:"state_id"`
	Firmware uint64              `json:"firmware"`
	Policy   string              `json:"policy"` // hash of the boot policy that was applied

	// Before is the last boot state whose quote covered PCRs. It is set only if the quote of State
	// covered none, so that later PCR values can still be compared with the earlier ones.
	Before *bootpolicy.State `json:"before,omitempty"`
	// Moved lists the differences from the most recent change of PCR values between two boots.
	Moved   []bootpolicy.Move `json:"moved,omitempty"`
	MovedAt time.Time         `json:"moved_at,omitzero"`
}

// trackPCRChanges sets Moved, MovedAt and Before from the previous record, which may be nil. If no
// PCR has changed, it carries the previous differences over. It ignores a record about another TPM.
func (r *verdictRecord) trackPCRChanges(prev *verdictRecord) {
	if prev == nil || prev.State == nil || prev.TPMID != "" && prev.TPMID != r.TPMID {
		return
	}
	r.Moved = prev.Moved
	r.MovedAt = prev.MovedAt
	if r.State.QuotesNothing() {
		r.Before = prev.lastQuotedState()
		if prev.State.QuotesNothing() {
			return
		}
	}
	if moved := bootpolicy.Moves(r.State, prev.lastQuotedState()); len(moved) > 0 {
		r.Moved = moved
		r.MovedAt = r.At
	}
}

// lastQuotedState returns the most recent boot state whose quote covered PCRs, or nil if there is
// no such state. The receiver may be nil.
func (r *verdictRecord) lastQuotedState() *bootpolicy.State {
	switch {
	case r == nil || r.State == nil:
		return nil
	case r.State.QuotesNothing():
		return r.Before
	}
	return r.State
}

// minVerdictInterval is the minimum time between two stored verdicts for a host that keeps being
// rejected.
const minVerdictInterval = time.Minute

// checkBoot evaluates the host's boot state against the boot policy. It returns a verdict to cache
// in the pin, or nil if no check is enabled or the cached verdict still applies. It also schedules
// a verdict record for operators if the result has changed. A quote that covers no PCRs fails every
// check (pcr-selection).
//
// The steps, in order, with the rule of each refusal in parentheses:
//
//   - Accept a digest that was accepted before under the same policy, unless that verdict has
//     expired.
//   - If the quote's digest is not enough to decide, request the PCR values and the event log for
//     the next login (event-log-needed).
//   - Verify that the values hash to the quote's digest (pcr-digest) and that the log replays to
//     the values (event-log).
//   - Run the enforced checks (boot-policy).
func (b *backend) checkBoot(ctx context.Context, rd recordReader, a *admission, p proof) (*acceptedVerdict, error) {
	policy, policyHash, err := loadBootPolicy(ctx, rd, a)
	if err != nil {
		return nil, err
	}
	if !policy.Needs().Digest {
		a.bootStatus = bootNotChecked
		return nil, nil
	}
	now := b.wallClock()
	digest := p.pcrDigest()
	if cached, ok := a.cachedVerdict(p.request.Role); ok && cached.isValidFor(policyHash, digest, now) {
		a.bootStatus = cached.Boot
		a.failedMonitorChecks = cached.WouldRefuse
		return nil, nil
	}
	state, err := b.observeBootState(ctx, rd, policy, p, now)
	if err != nil {
		return nil, err
	}
	verdict := policy.Evaluate(state, now)
	if err := b.recordVerdict(ctx, rd, a, p, &verdictRecord{Verdict: verdict, State: state, Policy: policyHash}); err != nil {
		return nil, err
	}
	if err := verdict.Err(); err != nil {
		return nil, err
	}
	return a.acceptBoot(policy, policyHash, digest, verdict), nil
}

// pcrDigest returns the hex digest of the quoted PCRs. It returns "" if the quote covers no PCRs,
// so that the digest of an empty selection cannot be mistaken for the digest of a boot.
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
		a.bootStatus = bootNotChecked // an enforced check would have rejected the empty quote
	}
	for _, mode := range []bootpolicy.Mode{policy.PCRValues, policy.SecureBoot, policy.SecureBootKeys, policy.BootComponents} {
		if mode == bootpolicy.Enforce {
			a.bootStatus = bootAccepted
		}
	}
	for _, check := range v.WouldRefuse {
		a.failedMonitorChecks = append(a.failedMonitorChecks, string(check))
	}
	return &acceptedVerdict{Policy: policyHash, Digest: digest, Boot: a.bootStatus, Until: v.Until, WouldRefuse: a.failedMonitorChecks}
}

// loadBootPolicy builds the boot policy from the role, its baselines and the host record. It also
// returns a hash of all these inputs. A cached verdict is valid only as long as that hash stays the
// same.
func loadBootPolicy(ctx context.Context, rd recordReader, a *admission) (*bootpolicy.Policy, string, error) {
	r := a.role
	policy := &bootpolicy.Policy{
		PCRValues: r.mode(bootpolicy.PCRValues), SecureBoot: r.mode(bootpolicy.SecureBoot),
		SecureBootKeys: r.mode(bootpolicy.SecureBootKeys), BootComponents: r.mode(bootpolicy.BootComponents),
		HostDigests: a.hostRecord.PCRDigests,
	}
	if len(a.hostRecord.PCRDigests) > 0 {
		policy.PCRValues = bootpolicy.Enforce
	}
	h := sha256.New()
	_, _ = fmt.Fprintf(h, "%q", []bootpolicy.Mode{ // writing to a hash cannot fail
		policy.PCRValues, policy.SecureBoot, policy.SecureBootKeys, policy.BootComponents,
	})
	_, _ = fmt.Fprintf(h, "%q %v", r.PCRBank, r.PCRs)
	for _, name := range r.Baselines {
		bl, err := get[baseline](ctx, rd, baselinePrefix+name)
		if err != nil {
			return nil, "", err
		}
		if bl == nil {
			bl = new(baseline) // a missing baseline accepts nothing
		}
		policy.Baselines = append(policy.Baselines, bl.Baseline)
		h.Write(bl.storedHash[:])
	}
	_, _ = fmt.Fprintf(h, "%q", a.hostRecord.PCRDigests)
	return policy, hex.EncodeToString(h.Sum(nil)), nil
}

// observeBootState derives the boot state from a login. If the login has only the quote's digest,
// that digest must pass all checks, and no check may need the event log. Otherwise the host is told
// to retry with its PCR values and event log.
//
// If no enforced check reads the log, an invalid or oversized log is ignored, because checks in
// monitor mode must never reject a login. The verdict then records why the log was ignored.
func (b *backend) observeBootState(ctx context.Context, rd recordReader, policy *bootpolicy.Policy, p proof, now time.Time) (*bootpolicy.State, error) {
	m := p.request
	selection := p.challenge.selection
	if p.quote.Unmeasured {
		return bootpolicy.NothingQuoted(selection), nil
	}
	if m.PCRs == nil {
		state := bootpolicy.FromDigest(selection, p.quote.PCRDigest)
		v := policy.Evaluate(state, now)
		if !policy.Needs().Log && v.Accepted && len(v.WouldRefuse) == 0 {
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
		return bootpolicy.ObserveIgnoringLog(selection, m.PCRs, p.quote.PCRDigest, err)
	}
	return state, err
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

// recordVerdict schedules a write of the verdict record if it differs from the stored record. If
// the login sent only a digest, and that digest matches the stored boot state, the more detailed
// stored state is kept.
//
// For a host that keeps being rejected, at most one verdict per minute is stored. Such a host can
// change a PCR at no cost, and could otherwise cause a write with every attempt.
func (b *backend) recordVerdict(ctx context.Context, rd recordReader, a *admission, p proof, next *verdictRecord) error {
	key := verdictPrefix + a.hostName + "/" + p.request.Role
	next.At = b.wallClock().UTC().Truncate(time.Second)
	next.StateID = next.State.ID()
	next.Firmware = p.quote.Firmware
	next.TPMID = a.tpmID
	prev, err := get[verdictRecord](ctx, rd, key)
	if err != nil {
		return err
	}
	if prevState := prev.lastQuotedState(); prevState != nil && len(next.State.Values) == 0 && prevState.SameValues(next.State) {
		next.State = prevState
		next.StateID = prevState.ID()
	}
	if prev == nil || !prev.isEquivalentTo(next) && !prev.isRateLimited(next) {
		next.trackPCRChanges(prev)
		a.addAuditWrite(func(ctx context.Context, s logical.Storage) error { return save(ctx, s, key, next) })
	}
	return nil
}

// isRateLimited reports whether r and next are both rejections under the same policy, less than
// minVerdictInterval apart.
func (r *verdictRecord) isRateLimited(next *verdictRecord) bool {
	return !r.Verdict.Accepted && !next.Verdict.Accepted && r.Policy == next.Policy && next.At.Sub(r.At) < minVerdictInterval
}

// belongsTo reports whether the verdict is about the current TPM of host h.
//
// A host that is listed by its EK certificate has no TPM ID until its first accepted login. Any
// verdict under that host's name belongs to it, because other TPMs are rejected before a verdict is
// stored.
//
// Verdicts from v0.1.0 have no TPM ID. Such a verdict belongs to the host once the host has been
// accepted under the role, because from then on no other TPM writes to the verdict's storage key.
func (r *verdictRecord) belongsTo(ctx context.Context, s logical.Storage, h *host, role string) (bool, error) {
	if r.TPMID != "" {
		return h.primaryTPMID() == "" || h.primaryTPMID() == r.TPMID, nil
	}
	p, err := load[pinRecord](ctx, s, pinPrefix+string(h.primaryTPMID()))
	if err != nil || p == nil {
		return false, err
	}
	_, wasAccepted := p.Accepted[role]
	return wasAccepted, nil
}

// isEquivalentTo reports whether two records have the same verdict, state ID, firmware version and
// TPM ID. It ignores the time and the purely informational fields of the state.
func (r *verdictRecord) isEquivalentTo(other *verdictRecord) bool {
	encoded, err := json.Marshal(r.Verdict)
	otherEncoded, otherErr := json.Marshal(other.Verdict)
	return err == nil && otherErr == nil && bytes.Equal(encoded, otherEncoded) &&
		r.StateID == other.StateID && r.Firmware == other.Firmware && r.TPMID == other.TPMID
}
