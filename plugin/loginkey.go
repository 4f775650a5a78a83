// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/loginkey"
)

// loginKeyRecord holds the key that must sign a host's quotes. Only an operator's request writes it.
//
// It is separate from the host's record for two reasons. An older plugin drops unknown fields when it
// rewrites that record, and a new host's key must exist before its TPM is enrolled.
type loginKeyRecord struct {
	Public loginkey.Public `json:"public_key"` // "" if an operator has turned the key off
}

// getLoginKey returns the record of a host's login key, or nil. The cache does not remember a missing
// record, so a cached list of names saves a read at each login of a host without a key.
func getLoginKey(ctx context.Context, rd recordReader, name string) (*loginKeyRecord, error) {
	if rd.cache != nil {
		names, err := cachedLoginKeyNames(ctx, rd)
		if _, found := slices.BinarySearch(names, name); err != nil || !found {
			return nil, err
		}
	}
	return get[loginKeyRecord](ctx, rd, loginKeyPrefix+name)
}

func cachedLoginKeyNames(ctx context.Context, rd recordReader) ([]string, error) {
	cached, version, _ := rd.cache.lookup(loginKeyPrefix)
	if names, ok := cached.([]string); ok {
		return names, nil
	}
	names, err := rd.storage.ListPage(ctx, loginKeyPrefix, "", -1)
	if err != nil {
		return nil, err
	}
	slices.Sort(names) // a database may sort by another collation
	rd.cache.add(loginKeyPrefix, names, version)
	return names, nil
}

// checkLoginKey refuses a login that the host's login key has not signed. It must precede every check that
// schedules a write, so that a process without the key changes nothing for root.
func (b *backend) checkLoginKey(ctx context.Context, rd recordReader, a *admission, p proof) error {
	record, err := getLoginKey(ctx, rd, a.hostName)
	switch {
	case err != nil || record == nil:
		return err
	case record.Public == "":
		a.loginKeyState = loginkey.TurnedOff
		return nil
	case !record.Public.Verify(p.request.Quote, p.request.LoginKeySignature):
		b.stats.recordLoginKeyRefusal(a.tpmID, record.Public, b.wallClock())
		return attest.Refuse(attest.RuleLoginKey, "the TPM of host %s was used without its login key", a.hostName)
	}
	b.stats.recordLoginKeyUse(a.tpmID)
	a.loginKeyState = loginkey.Required
	return nil
}

func (s *statistics) recordLoginKeyRefusal(id attest.TPMID, required loginkey.Public, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.loginKeyRefusals.Add(id, loginkey.Status{Public: required, RefusedAt: now.UTC().Truncate(time.Second)})
}

func (s *statistics) recordLoginKeyUse(id attest.TPMID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if refusal, ok := s.loginKeyRefusals.Get(id); ok {
		refusal.UsedSince = true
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
	status, _ := b.stats.loginKeyRefusals.Get(h.primaryTPMID())
	if status.Public != record.Public || b.wallClock().Sub(status.RefusedAt) > loginKeyRefusalAge {
		status = loginkey.Status{Public: record.Public}
	}
	data["login_key"], err = toResponseData(status)
	return err
}
