// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"slices"
	"strings"

	"github.com/openbao/openbao/sdk/v2/helper/cidrutil"
	"github.com/openbao/openbao/sdk/v2/helper/locksutil"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
)

// proof is what a host has proven and what it asks for.
type proof struct {
	request    *attest.LoginRequest
	remoteAddr string // address, or "" when OpenBao does not say
	challenge  *challengeState
	ak         *attest.AK
	quote      *verify.Quote
}

// admission is the decision about a proven host. With an error beside it, it is
// no more than what the refusal leaves behind for operators.
type admission struct {
	hostName   string
	tpmID      attest.TPMID
	ekClass    attest.EKClass
	role       *role
	record     *host
	pin        *pin // what is known of the TPM; nil before its first login
	bootStatus string
	// wouldRefuse are the monitored checks of the boot that failed.
	wouldRefuse []string

	// acceptWrites are written before the host is in, all or none; traces are written
	// whether it gets in or not.
	acceptWrites, auditWrites []writeFunc
	// isEnrolment says that they are about more than this TPM.
	isEnrolment bool
}

// writeFunc is a part of a transaction.
type writeFunc func(context.Context, logical.Storage) error

func (a *admission) addAcceptWrite(write writeFunc) { a.acceptWrites = append(a.acceptWrites, write) }

func (a *admission) addAuditWrite(write writeFunc) { a.auditWrites = append(a.auditWrites, write) }

// requiredWrites are what a decision asks for.
func (a *admission) requiredWrites(decisionErr error) []writeFunc {
	switch {
	case a == nil:
		return nil
	case decisionErr != nil:
		return a.auditWrites
	default:
		return slices.Concat(a.acceptWrites, a.auditWrites) // a host that is new begins without a verdict
	}
}

// admit decides about a proven host and writes what there is to write before the
// host is in. A renewal of a host that booted nothing new writes nothing.
func (b *backend) admit(ctx context.Context, s logical.Storage, p proof) (*admission, error) {
	a, err := b.decideFromCache(ctx, s, p)
	if len(a.requiredWrites(err)) > 0 {
		a, err = b.decideAndWrite(ctx, s, p, a.isEnrolment)
	}
	if err != nil {
		return nil, err
	}
	return a, nil
}

// decideFromCache decides by what is kept in memory, apart from operators' changes.
func (b *backend) decideFromCache(ctx context.Context, s logical.Storage, p proof) (*admission, error) {
	b.recordsMu.RLock()
	defer b.recordsMu.RUnlock()
	a, err := b.decide(ctx, b.cachedReader(s), p)
	if err == nil && len(a.requiredWrites(nil)) == 0 {
		b.recordLogin(a, p)
	}
	return a, err
}

// decideAndWrite decides again, apart from all that could change what it goes by, and
// writes.
func (b *backend) decideAndWrite(ctx context.Context, s logical.Storage, p proof, isEnrolment bool) (*admission, error) {
	if isEnrolment {
		return b.decideAndEnrol(ctx, s, p)
	}
	// In this order: logins of one TPM that wait for each other keep no operator
	// waiting.
	for _, lock := range locksutil.LocksForKeys(b.pinLocks, []string{string(p.challenge.tpmID()), akKey(p.ak)}) {
		lock.Lock()
		defer lock.Unlock()
	}
	b.recordsMu.RLock()
	defer b.recordsMu.RUnlock()
	a, decisionErr := b.decide(ctx, b.cachedReader(s), p)
	if a != nil && a.isEnrolment {
		return nil, attest.Refuse(attest.RuleState, "host records changed during the login")
	}
	if writes := a.requiredWrites(decisionErr); len(writes) > 0 {
		if err := b.loginWriter.submit(s, writes); err != nil {
			return nil, conflictToRefusal(err)
		}
	}
	if decisionErr == nil {
		b.recordLogin(a, p)
	}
	return a, decisionErr
}

// decideAndEnrol decides by what is stored and writes in the same transaction, apart from
// all others.
func (b *backend) decideAndEnrol(ctx context.Context, s logical.Storage, p proof) (a *admission, err error) {
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	var decisionErr error
	err = b.transact(ctx, s, func(s logical.Storage) error {
		a, decisionErr = b.decide(ctx, recordReader{storage: s}, p)
		for _, write := range a.requiredWrites(decisionErr) {
			if err := write(ctx, s); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, conflictToRefusal(err)
	}
	if decisionErr == nil {
		b.recordLogin(a, p)
	}
	return a, decisionErr
}

// conflictToRefusal tells a host to start over when another request changed what this one
// had read. The storage's own error does not survive the plugin protocol, its
// text does.
func conflictToRefusal(err error) error {
	if strings.Contains(err.Error(), "transaction commit failed") {
		return attest.Refuse(attest.RuleState, "%v", err)
	}
	return err
}

// decide says yes or no to a proven host. In this order, each with the rule that
// refuses:
//
//   - role and configuration are as they were when the challenge was made (state)
//   - the host speaks from an address of the role's token_bound_cidrs (role)
//   - after activate: the AK is not pinned to another TPM (tpm-taken)
//   - a host record lists the TPM, or the role's way in makes one: see [backend.findHost]
//   - the record lists the role (role) and is active (host-disabled)
//   - after known: the AK is still pinned to the TPM (state)
//   - the TPM's counters did not go back (clone)
//   - the keys are proven to be in the TPM, if the role demands it (key)
//   - what was booted is accepted: see [backend.checkBoot]
func (b *backend) decide(ctx context.Context, rd recordReader, p proof) (*admission, error) {
	r, err := get[role](ctx, rd, rolePrefix+p.request.Role)
	if err != nil {
		return nil, err
	}
	if r == nil || r.storedHash != p.challenge.roleHash {
		return nil, attest.Refuse(attest.RuleState, "role changed since the challenge")
	}
	cfg, err := getConfig(ctx, rd)
	if err != nil {
		return nil, err
	}
	if cfg.storedHash != p.challenge.configHash {
		return nil, attest.Refuse(attest.RuleState, "configuration changed since the challenge")
	}
	if !cidrutil.RemoteAddrIsOk(p.remoteAddr, r.TokenBoundCIDRs) {
		return nil, attest.Refuse(attest.RuleRole, "address %q is not in token_bound_cidrs of role %s", p.remoteAddr, p.request.Role)
	}
	if err := checkAKOwner(ctx, rd, p); err != nil {
		return nil, err
	}
	a, err := b.findHost(ctx, rd, p, r)
	if err != nil {
		return a, err
	}
	a.tpmID, a.ekClass, a.role = p.challenge.tpmID(), p.challenge.ekClass, r
	if err := a.checkHostRecord(p); err != nil {
		return nil, err
	}
	return b.checkAttestation(ctx, rd, p, a)
}

// checkAttestation holds what the quote says against what is known of the host.
func (b *backend) checkAttestation(ctx context.Context, rd recordReader, p proof, a *admission) (*admission, error) {
	if err := a.checkPin(ctx, rd, p); err != nil {
		return nil, err
	}
	if err := b.checkCounters(ctx, rd, a, p); err != nil {
		return nil, err
	}
	if resident := verify.ResidentKeys(p.request); a.role.RequireResident && (len(resident) == 0 || slices.Contains(resident, false)) {
		return nil, attest.Refuse(attest.RuleKey, "role %s requires keys that are proven to be in the TPM", p.request.Role)
	}
	newVerdict, err := b.checkBoot(ctx, rd, a, p)
	if err != nil {
		return a, err
	}
	a.updatePin(p, newVerdict)
	return a, nil
}

// checkHostRecord holds the record against the role and the proof.
func (a *admission) checkHostRecord(p proof) error {
	if !slices.Contains(a.record.Roles, p.request.Role) {
		return attest.Refuse(attest.RuleRole, "host %s may not use role %s: add it to the roles of the host", a.hostName, p.request.Role)
	}
	if a.record.State != hostActive {
		return attest.Refuse(attest.RuleHostDisabled, "host %s is %s", a.hostName, a.record.State)
	}
	if p.challenge.ekClass == attest.ClassUncertified && !a.record.AllowUncertifiedEK {
		return attest.Refuse(attest.RuleEKCertificate, "host %s does not allow an uncertified endorsement key (allow_uncertified_ek)", a.hostName)
	}
	return nil
}

// checkAKOwner refuses the AK of another TPM: a board that changes nothing shows the
// same one with each of its endorsement keys.
func checkAKOwner(ctx context.Context, rd recordReader, p proof) error {
	if p.challenge.kind != attest.KindActivate {
		return nil
	}
	owner, err := get[tpmRef](ctx, rd, akKey(p.ak))
	if err != nil {
		return err
	}
	if owner != nil && owner.TPMID != p.challenge.tpmID() {
		return attest.Refuse(attest.RuleTPMTaken, "attestation key of %s is already pinned to %s", p.challenge.tpmID(), owner.TPMID)
	}
	return nil
}

// checkPin finds what is known of the TPM. After kind known its AK must still be
// the pinned one.
func (a *admission) checkPin(ctx context.Context, rd recordReader, p proof) (err error) {
	if a.pin, err = get[pin](ctx, rd, pinPrefix+string(a.tpmID)); err != nil {
		return err
	}
	if p.challenge.kind == attest.KindActivate {
		return nil
	}
	pinned, err := pinnedAK(a.pin)
	if err != nil {
		return err
	}
	if !sameAK(pinned, p.ak) {
		return attest.Refuse(attest.RuleState, "attestation key of host %s is no longer the pinned one", a.hostName)
	}
	return nil
}

func pinnedAK(p *pin) (*attest.AK, error) {
	if p == nil {
		return nil, nil
	}
	return p.parseAK()
}

func sameAK(a, b *attest.AK) bool {
	return a != nil && b != nil && string(a.Name()) == string(b.Name())
}

// updatePin has the pin written if the login says something new about the TPM: its
// AK, its boot, its firmware or a verdict.
func (a *admission) updatePin(p proof, newVerdict *acceptedVerdict) {
	x, y := p.ak.Point()
	next := &pin{
		AK:         append(x[:], y[:]...),
		ResetCount: p.quote.ResetCount, RestartCount: p.quote.RestartCount, Firmware: p.quote.Firmware,
		Accepted: map[string]acceptedVerdict{},
	}
	akUnchanged := a.pin != nil && string(a.pin.AK) == string(next.AK)
	if akUnchanged {
		for role, verdict := range a.pin.Accepted {
			if slices.Contains(a.record.Roles, role) { // what the host may use no more is forgotten
				next.Accepted[role] = verdict
			}
		}
	}
	if newVerdict != nil {
		next.Accepted[p.request.Role] = *newVerdict
	}
	if akUnchanged && newVerdict == nil && a.pin.ResetCount == next.ResetCount &&
		a.pin.RestartCount == next.RestartCount && a.pin.Firmware == next.Firmware {
		return
	}
	a.addAcceptWrite(func(ctx context.Context, s logical.Storage) error {
		if akUnchanged {
			return save(ctx, s, pinPrefix+string(a.tpmID), next)
		}
		return setPin(ctx, s, a.tpmID, p.ak, next)
	})
}
