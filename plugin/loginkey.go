// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"slices"
	"time"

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
		return a.recordOfferedKey(p)
	case record.Public == "":
		a.loginKeyState = loginkey.TurnedOff
		return nil
	case p.isSignedBy(record.Public):
		if record.isFromEarlierBoot(p.quote.ResetCount) { // the key has survived a reboot
			a.saveLoginKey(loginKeyRecord{Public: record.Public, Origin: record.Origin})
		}
		b.stats.recordLoginKeyUse(a.tpmID)
		a.loginKeyState = loginkey.Required
		return nil
	case record.isFromEarlierBoot(p.quote.ResetCount):
		a.addAcceptWrite(func(ctx context.Context, s logical.Storage) error { return s.Delete(ctx, loginKeyPrefix+a.hostName) })
		return a.recordOfferedKey(p)
	}
	b.stats.recordLoginKeyRefusal(a.tpmID, record.Public, b.wallClock())
	return attest.Refuse(attest.RuleLoginKey, "the TPM of host %s was used without its login key", a.hostName)
}

func (p proof) isSignedBy(key loginkey.Public) bool {
	return key.Verify(p.request.Quote, p.request.LoginKeySignature)
}

// recordOfferedKey handles the login of a host without a key. If the login offers none, the host stays without.
func (a *admission) recordOfferedKey(p proof) error {
	offered := loginkey.Public(p.request.LoginKey)
	if offered == "" {
		return nil
	}
	if offered.Check() != nil || !p.isSignedBy(offered) {
		return attest.Refuse(attest.RuleLoginKey, "the login key that host %s offers has not signed the quote", a.hostName)
	}
	record := loginKeyRecord{Public: offered, Origin: originLogin}
	if p.request.LoginKeyVolatile {
		record.OnlyInBoot = new(p.quote.ResetCount)
	}
	a.saveLoginKey(record)
	a.loginKeyState = loginkey.Required
	return nil
}

func (a *admission) saveLoginKey(record loginKeyRecord) {
	a.addAcceptWrite(func(ctx context.Context, s logical.Storage) error {
		return save(ctx, s, loginKeyPrefix+a.hostName, record)
	})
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

// loginKeyRefusal describes the latest login of a TPM that has lacked the required key.
type loginKeyRefusal struct {
	required  loginkey.Public
	at        time.Time
	usedSince bool // whether the required key has signed a later login
}

func (s *statistics) recordLoginKeyRefusal(id attest.TPMID, required loginkey.Public, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.loginKeyRefusals.Add(id, loginKeyRefusal{required: required, at: now.UTC().Truncate(time.Second)})
}

func (s *statistics) recordLoginKeyUse(id attest.TPMID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if refusal, ok := s.loginKeyRefusals.Get(id); ok {
		refusal.usedSince = true
		s.loginKeyRefusals.Add(id, refusal)
	}
}

// loginKeyRefusalAge is the maximum age of a reported refusal. Root's next login must not hide an intruder.
const loginKeyRefusalAge = 24 * time.Hour

// addLoginKey adds a [loginkey.Status] to the response data of a host. It omits a refusal under an earlier key.
func (b *backend) addLoginKey(ctx context.Context, rd recordReader, name string, h *host, data map[string]any) error {
	record, err := getLoginKey(ctx, rd, name)
	if err != nil || record == nil {
		return err
	}
	status := loginkey.Status{Public: record.Public}
	if record.isDefault() {
		status = loginkey.Status{DefaultKey: record.Public, FromLogin: record.Origin == originLogin, OneBoot: record.OnlyInBoot != nil}
	}
	refusal, _ := b.stats.loginKeyRefusals.Get(h.primaryTPMID())
	if refusal.required == record.Public && b.wallClock().Sub(refusal.at) <= loginKeyRefusalAge {
		status.RefusedAt = refusal.at
		status.UsedSince = refusal.usedSince
	}
	data["login_key"], err = toResponseData(status)
	return err
}
