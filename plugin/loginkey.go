// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"slices"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/loginkey"
)

// loginKeyRecord holds the key that must sign a host's quotes. The host's first login writes it, unless an
// operator has done so before.
//
// It is separate from the host's record, because a new host's key may exist before its TPM is enrolled.
type loginKeyRecord struct {
	Public loginkey.Public `json:"public_key"` // "" if an operator has turned the key off
	Origin loginKeyOrigin  `json:"origin,omitempty"`
	// OnlyInBoot is the TPM's reset count in the boot that has created a volatile key. It is nil for any
	// other key, and once a volatile key has survived a reboot.
	OnlyInBoot *uint32 `json:"only_in_boot,omitempty"`

	Refusal storedRefusal `json:"refusal,omitzero"`
	// AwaitsLogin is true if an operator has recorded the key after a refusal, and the key has not signed a login yet.
	AwaitsLogin bool `json:"awaits_login,omitempty"`
}

// loginKeyOrigin is the source of a recorded login key. The last two values mark a default key, which ends
// when the host gets another TPM.
type loginKeyOrigin string

const (
	originOperator  loginKeyOrigin = ""          // an operator has asked for the key, or has turned it off
	originLogin     loginKeyOrigin = "login"     // the host's first login has presented the key
	originConfirmed loginKeyOrigin = "confirmed" // an operator has read the key from the host
)

func (r *loginKeyRecord) isDefault() bool { return r != nil && r.Origin != originOperator }

// isFromEarlierBoot reports whether the machine has rebooted since it created a volatile key. Only a higher
// count shows that: a process in the group tss can lower the count, by clearing the TPM.
func (r *loginKeyRecord) isFromEarlierBoot(resetCount uint32) bool {
	return r.OnlyInBoot != nil && resetCount > *r.OnlyInBoot
}

// getLoginKey returns the record of an existing host's login key, or nil. Unlike [get], it also caches a miss.
// That cannot fill the cache, because there is at most one miss for each host.
func getLoginKey(ctx context.Context, rd recordReader, name string) (*loginKeyRecord, error) {
	key := loginKeyPrefix + name
	if rd.cache == nil {
		return load[loginKeyRecord](ctx, rd.storage, key)
	}
	cached, version, isCached := rd.cache.lookup(key)
	if isCached {
		return cached.(*loginKeyRecord), nil
	}
	record, err := load[loginKeyRecord](ctx, rd.storage, key)
	if err != nil {
		return nil, err
	}
	rd.cache.add(key, record, version)
	return record, nil
}

// checkLoginKey refuses a login that the host's login key has not signed, and schedules the recording of a
// host's first key. It must precede every other check that schedules a write, so that a process without the
// key changes nothing for root.
func (b *backend) checkLoginKey(ctx context.Context, rd recordReader, a *admission, p proof) error {
	record, err := getLoginKey(ctx, rd, a.hostName)
	switch {
	case err != nil:
		return err
	case record == nil:
		return a.recordOfferedKey(p, storedRefusal{})
	case record.Public == "":
		a.loginKeyState = loginkey.TurnedOff
		return nil
	case p.isSignedBy(record.Public):
		b.useLoginKey(a, *record, p)
		return nil
	case record.isFromEarlierBoot(p.quote.ResetCount):
		a.addAcceptWrite(func(ctx context.Context, s logical.Storage) error { return s.Delete(ctx, loginKeyPrefix+a.hostName) })
		return a.recordOfferedKey(p, record.Refusal.forNextBoot())
	case record.OnlyInBoot != nil && p.quote.ResetCount < *record.OnlyInBoot: // accept-reset is the repair, and ends the key
		return b.rejectAsClone(a, "reset count %d; before: reset count %d", p.quote.ResetCount, *record.OnlyInBoot)
	}
	b.noteLoginKeyRefusal(a, *record, p)
	return attest.Refuse(attest.RuleLoginKey, "the TPM of host %s was used without its login key", a.hostName)
}

// useLoginKey handles a login that the recorded key has signed. It schedules a write only if the record changes.
func (b *backend) useLoginKey(a *admission, record loginKeyRecord, p proof) {
	next := record
	next.AwaitsLogin = false
	if record.isFromEarlierBoot(p.quote.ResetCount) { // the key has survived a reboot
		next.OnlyInBoot = nil
	}
	next.Refusal = b.noteLoginKeyUse(a.tpmID, record)
	if next != record {
		a.addAcceptWrite(writeOfLoginKey(a.hostName, next))
	}
	a.loginKeyState = loginkey.Required
}

func (p proof) isSignedBy(key loginkey.Public) bool {
	return key.Verify(p.request.Quote, p.request.LoginKeySignature)
}

// recordOfferedKey handles the login of a host without a key. If the login offers none, the host stays without.
func (a *admission) recordOfferedKey(p proof, refusal storedRefusal) error {
	offered := loginkey.Public(p.request.LoginKey)
	if offered == "" {
		return nil
	}
	if offered.Check() != nil || !p.isSignedBy(offered) {
		return attest.Refuse(attest.RuleLoginKey, "the login key that host %s offers has not signed the quote", a.hostName)
	}
	record := loginKeyRecord{Public: offered, Origin: originLogin, Refusal: refusal}
	if p.request.LoginKeyVolatile {
		record.OnlyInBoot = new(p.quote.ResetCount)
	}
	a.addAcceptWrite(writeOfLoginKey(a.hostName, record))
	a.loginKeyState = loginkey.Required
	return nil
}

func writeOfLoginKey(name string, record loginKeyRecord) writeFunc {
	return func(ctx context.Context, s logical.Storage) error { return save(ctx, s, loginKeyPrefix+name, record) }
}

// setLoginKey saves the key of an operator's request. The request does not end what a refusal has shown.
func (b *backend) setLoginKey(ctx context.Context, s logical.Storage, name string, record loginKeyRecord) error {
	previous, err := load[loginKeyRecord](ctx, s, loginKeyPrefix+name)
	switch {
	case err != nil:
		return err
	case previous == nil, record.Public == "":
	case previous.Public != record.Public:
		record.AwaitsLogin = previous.AwaitsLogin || previous.Refusal.mayBeRecent(b.wallClock())
	default:
		record.Refusal = previous.Refusal
		record.AwaitsLogin = previous.AwaitsLogin
		if previous.isDefault() && record.isDefault() { // only the logins show whether the key has survived a reboot
			record.OnlyInBoot = previous.OnlyInBoot
		}
	}
	return save(ctx, s, loginKeyPrefix+name, record)
}

// endKeyOfReplacedTPM deletes a default key if the record h gives the host another TPM, which may come with
// another disk. A new order of one TPM's IDs is no replacement.
func endKeyOfReplacedTPM(ctx context.Context, s logical.Storage, name string, prev, h *host) error {
	if isSameMachine(prev, h) || slices.Contains(prev.TPMIDs, h.primaryTPMID()) {
		return nil
	}
	return deleteLoginKeyIf(ctx, s, name, (*loginKeyRecord).isDefault)
}

// endOneBootKey deletes a key that only a higher reset count would end. It is for a TPM whose count starts over.
func endOneBootKey(ctx context.Context, s logical.Storage, name string) error {
	return deleteLoginKeyIf(ctx, s, name, func(r *loginKeyRecord) bool { return r.OnlyInBoot != nil })
}

func deleteLoginKeyIf(ctx context.Context, s logical.Storage, name string, matches func(*loginKeyRecord) bool) error {
	record, err := load[loginKeyRecord](ctx, s, loginKeyPrefix+name)
	if err != nil || record == nil || !matches(record) {
		return err
	}
	return s.Delete(ctx, loginKeyPrefix+name)
}

// addLoginKey adds a [loginkey.Status] to the response data of a host.
func (b *backend) addLoginKey(ctx context.Context, rd recordReader, name string, h *host, data map[string]any) error {
	record, err := getLoginKey(ctx, rd, name)
	if err != nil || record == nil {
		return err
	}
	status := loginkey.Status{Public: record.Public}
	if record.isDefault() {
		status = loginkey.Status{DefaultKey: record.Public, FromLogin: record.Origin == originLogin, OneBoot: record.OnlyInBoot != nil}
	}
	status.AwaitsLogin = record.AwaitsLogin
	refusal := b.recentRefusal(h.primaryTPMID(), *record)
	status.RefusedAt = refusal.At
	status.UsedSince = refusal.UsedSince
	status.UsedAfterOtherKey = refusal.UsedAfterOtherKey
	data["login_key"], err = toResponseData(status)
	return err
}
