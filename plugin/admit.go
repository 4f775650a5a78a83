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

// proof is a login request whose quote has been verified against its challenge.
type proof struct {
	request    *attest.LoginRequest
	remoteAddr string // client address, or "" if OpenBao did not pass one
	challenge  *challengeState
	ak         *attest.AK
	quote      *verify.Quote
}

// admission is the decision on whether a host with a verified proof may log in. If a function
// returns an admission together with an error, only auditWrites and isEnrolment are meaningful.
type admission struct {
	hostName   string
	tpmID      attest.TPMID
	ekClass    attest.EKClass
	role       *role
	hostRecord *host
	pin        *pinRecord // the TPM's pinned AK and counters; nil before its first login
	bootStatus string
	// restriction is the cause for which the host gets only the policy for unattested hosts, or "".
	restriction string
	// loginKeyState is the value of the token's metadata about the login key, or "".
	loginKeyState string
	// packageList is the value of the token's metadata about the package list, or "".
	packageList string
	// failedMonitorChecks lists the boot checks in monitor mode that failed.
	failedMonitorChecks []string

	// acceptWrites are performed atomically before the token is issued, and only if the login is
	// accepted. auditWrites store information for operators, and are performed even if the login is
	// rejected.
	acceptWrites, auditWrites []writeFunc
	// isEnrolment is true if the writes affect more than this TPM's own records. Such writes need
	// the exclusive lock on recordsMu.
	isEnrolment bool
}

// writeFunc is one step of a storage transaction.
type writeFunc func(context.Context, logical.Storage) error

func (a *admission) addAcceptWrite(write writeFunc) { a.acceptWrites = append(a.acceptWrites, write) }

func (a *admission) addAuditWrite(write writeFunc) { a.auditWrites = append(a.auditWrites, write) }

// requiredWrites returns the writes to perform: only the audit writes if decisionErr is not nil,
// and all writes otherwise. The receiver may be nil.
func (a *admission) requiredWrites(decisionErr error) []writeFunc {
	switch {
	case a == nil:
		return nil
	case decisionErr != nil:
		return a.auditWrites
	default:
		// The accept writes must come first, because creating a host deletes the verdicts stored
		// under its name.
		return slices.Concat(a.acceptWrites, a.auditWrites)
	}
}

// admit decides whether a host with a verified proof may log in, and stores any resulting changes
// before it returns. A renewal by a host whose boot state has not changed writes nothing.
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

// decideFromCache decides on a login from cached records, and writes nothing to storage. It holds
// the read lock, which excludes changes by operators. If the login is accepted and needs no writes,
// it also calls recordLogin.
func (b *backend) decideFromCache(ctx context.Context, s logical.Storage, p proof) (*admission, error) {
	b.recordsMu.RLock()
	defer b.recordsMu.RUnlock()
	a, err := b.decide(ctx, b.cachedReader(s), p)
	if err == nil && len(a.requiredWrites(nil)) == 0 {
		b.recordLogin(a, p)
	}
	return a, err
}

// decideAndWrite decides on the login again, and performs the resulting writes. It holds locks on
// all records that the decision depends on.
func (b *backend) decideAndWrite(ctx context.Context, s logical.Storage, p proof, isEnrolment bool) (*admission, error) {
	if isEnrolment {
		return b.decideAndEnrol(ctx, s, p)
	}
	// Take the pin locks before recordsMu. Otherwise logins of one TPM would hold the read lock
	// while they wait for each other, and block operators.
	for _, pinLock := range locksutil.LocksForKeys(b.pinLocks, []string{string(p.challenge.tpmID()), akKey(p.ak)}) {
		pinLock.Lock()
		defer pinLock.Unlock()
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

// decideAndEnrol decides on the login and performs its writes in a single transaction, under the
// exclusive lock. It reads from storage, bypassing the cache.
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

// conflictToRefusal converts a transaction conflict into an [attest.RuleState] refusal, which makes
// the host start over. A conflict means that another request changed a record that this request had
// read. The error is matched by text, because error types do not survive the plugin protocol.
func conflictToRefusal(err error) error {
	if strings.Contains(err.Error(), "transaction commit failed") {
		return attest.Refuse(attest.RuleState, "%v", err)
	}
	return err
}

// decide accepts or rejects a host whose proof has been verified. It runs these checks in order.
// The rule of each refusal is in parentheses.
//
//   - The role and the configuration have not changed since the challenge (state).
//   - The client address is in the role's token_bound_cidrs (role).
//   - After an activate challenge, the AK is not pinned to another TPM (tpm-taken).
//   - A host record lists the TPM, or the role's enrolment method creates a record. See
//     [backend.findHost].
//   - The record lists the role (role) and is active (host-disabled).
//   - The host's login key has signed the quote (login-key). If the host has no key yet, the key that
//     the login offers is recorded. See [backend.checkLoginKey].
//   - After a known challenge, the AK is still pinned to the TPM (state).
//   - The TPM's counters have not decreased (clone).
//   - The keys are proven to reside in the TPM, if the role requires that (key).
//   - The boot state is accepted. See [backend.checkBoot].
//   - A host that is restricted for lack of attestation uses its one remaining role (unattested).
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
	a.tpmID = p.challenge.tpmID()
	a.ekClass = p.challenge.ekClass
	a.role = r
	if err := a.checkHostRecord(p); err != nil {
		return nil, err
	}
	if err := b.checkLoginKey(ctx, rd, a, p); err != nil {
		return a, err
	}
	return b.checkAttestation(ctx, rd, p, a)
}

// checkAttestation checks the AK, the TPM counters, key residency, the boot state and Keylime's
// attestation against the host's records and role. If all checks pass, it schedules the update of the TPM's pin record.
func (b *backend) checkAttestation(ctx context.Context, rd recordReader, p proof, a *admission) (*admission, error) {
	if err := a.checkPin(ctx, rd, p); err != nil {
		return nil, err
	}
	if err := b.checkCounters(ctx, rd, a, p); err != nil {
		return nil, err
	}
	isResident := verify.ResidentKeys(p.request)
	allResident := len(isResident) > 0 && !slices.Contains(isResident, false)
	if a.role.RequireResident && !allResident {
		return nil, attest.Refuse(attest.RuleKey, "role %s requires keys that are proven to be in the TPM", p.request.Role)
	}
	newVerdict, err := b.checkBoot(ctx, rd, a, p)
	if err != nil {
		return a, err
	}
	if err := a.checkRequirement(ctx, rd, p.request.Role); err != nil {
		return a, err
	}
	if err := a.notePackageList(ctx, rd); err != nil {
		return a, err
	}
	a.updatePin(p, newVerdict)
	return a, nil
}

// checkHostRecord checks that the host record lists the requested role, is active, and allows an
// uncertified EK if the login uses one.
func (a *admission) checkHostRecord(p proof) error {
	if !slices.Contains(a.hostRecord.Roles, p.request.Role) {
		return attest.Refuse(attest.RuleRole, "host %s may not use role %s: add it to the host's roles", a.hostName, p.request.Role)
	}
	if a.hostRecord.State != hostActive {
		return attest.Refuse(attest.RuleHostDisabled, "host %s is %s", a.hostName, a.hostRecord.State)
	}
	if p.challenge.ekClass == attest.ClassUncertified && !a.hostRecord.AllowUncertifiedEK {
		return attest.Refuse(attest.RuleEKCertificate, "host %s does not allow an uncertified endorsement key (allow_uncertified_ek)", a.hostName)
	}
	return nil
}

// checkAKOwner rejects an AK that is pinned to another TPM ID. This catches a TPM that tries to
// come back with a different EK. A TPM presents the same AK with each of its EKs, unless the client
// deliberately creates another AK.
func checkAKOwner(ctx context.Context, rd recordReader, p proof) error {
	if p.challenge.kind != attest.KindActivate {
		return nil
	}
	ref, err := get[tpmRef](ctx, rd, akKey(p.ak))
	if err != nil {
		return err
	}
	if ref != nil && ref.TPMID != p.challenge.tpmID() {
		return attest.Refuse(attest.RuleTPMTaken, "attestation key of %s is already pinned to %s", p.challenge.tpmID(), ref.TPMID)
	}
	return nil
}

// checkPin loads the TPM's pin record into a.pin. If the challenge was of kind "known", it also
// checks that the login's AK is still the pinned AK.
func (a *admission) checkPin(ctx context.Context, rd recordReader, p proof) (err error) {
	if a.pin, err = get[pinRecord](ctx, rd, pinPrefix+string(a.tpmID)); err != nil {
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

func pinnedAK(p *pinRecord) (*attest.AK, error) {
	if p == nil {
		return nil, nil
	}
	return p.parseAK()
}

func sameAK(a, ak *attest.AK) bool {
	return a != nil && ak != nil && string(a.Public()) == string(ak.Public())
}

// updatePin schedules a write of the TPM's pin record if there is a new verdict or the record is
// out of date. It compares the AK, the reset and restart counts, and the firmware version.
func (a *admission) updatePin(p proof, newVerdict *acceptedVerdict) {
	x, y := p.ak.Point()
	next := &pinRecord{
		AK:         append(x[:], y[:]...),
		ResetCount: p.quote.ResetCount, RestartCount: p.quote.RestartCount, Firmware: p.quote.Firmware,
		Accepted: map[string]acceptedVerdict{},
	}
	akUnchanged := a.pin != nil && string(a.pin.AK) == string(next.AK)
	if akUnchanged {
		for role, verdict := range a.pin.Accepted {
			if slices.Contains(a.hostRecord.Roles, role) { // keep only the verdicts for the host's current roles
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
