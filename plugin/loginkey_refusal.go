// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/loginkey"
)

const (
	// refusalAge is the maximum age of a reported refusal. Root's next login must not hide an intruder.
	refusalAge = 24 * time.Hour
	// refusalWriteInterval limits the writes that a process without the login key can cause.
	refusalWriteInterval = 24 * time.Hour
)

// storedRefusal is the part of a login key's record that describes the logins without that key. Those of the
// refusalWriteInterval after At are only in memory, as a [latestRefusal].
type storedRefusal struct {
	At                time.Time `json:"at"`
	HadOtherKey       bool      `json:"had_other_key,omitempty"` // whether a refused login has offered a key, as root's logins do
	UsedSince         bool      `json:"used_since,omitempty"`
	UsedAfterOtherKey bool      `json:"used_after_other_key,omitempty"`
}

// mayBeRecent reports whether r, or a later refusal that was not stored, may be younger than refusalAge.
func (r storedRefusal) mayBeRecent(now time.Time) bool {
	return now.Sub(r.At) <= refusalWriteInterval+refusalAge
}

// forNextBoot returns what the successor of a one-boot key inherits. A reboot repairs a lost key, but must not
// hide that two processes have used the TPM.
func (r storedRefusal) forNextBoot() storedRefusal {
	if !r.UsedSince {
		return storedRefusal{}
	}
	return storedRefusal{At: r.At, UsedSince: true}
}

// latestRefusal is the latest login of a TPM that has lacked the required key.
type latestRefusal struct {
	required    loginkey.Public
	at          time.Time
	hadOtherKey bool // as in storedRefusal
	usedSince   bool // whether the required key has signed a later login
}

// latestRefusal returns the refusal in memory, unless it is about an earlier key or another node has stored a later one.
func (s *statistics) latestRefusal(id attest.TPMID, record loginKeyRecord) (latestRefusal, bool) {
	if record.Refusal.At.IsZero() {
		return latestRefusal{}, false
	}
	latest, ok := s.loginKeyRefusals.Get(id)
	return latest, ok && latest.required == record.Public && !latest.at.Before(record.Refusal.At)
}

// recentRefusal combines the stored refusal with the one in memory. It returns the zero value once they are too old.
func (b *backend) recentRefusal(id attest.TPMID, record loginKeyRecord) storedRefusal {
	refusal := record.Refusal
	isRecent := refusal.mayBeRecent(b.wallClock())
	if latest, ok := b.stats.latestRefusal(id, record); ok {
		refusal.At = latest.at
		refusal.HadOtherKey = latest.hadOtherKey
		refusal.UsedSince = latest.usedSince
		isRecent = b.wallClock().Sub(latest.at) <= refusalAge
	}
	if !isRecent {
		return storedRefusal{}
	}
	return refusal
}

// noteLoginKeyRefusal remembers a login without the key, and schedules its storing if that is due.
func (b *backend) noteLoginKeyRefusal(a *admission, record loginKeyRecord, p proof) {
	now := b.wallClock().UTC().Truncate(time.Second)
	b.stats.mu.Lock()
	defer b.stats.mu.Unlock()
	hadOtherKey := b.recentRefusal(a.tpmID, record).HadOtherKey || p.request.LoginKey != ""
	if stored := record.Refusal; now.Sub(stored.At) >= refusalWriteInterval {
		usedAfterOtherKey := stored.UsedAfterOtherKey && stored.mayBeRecent(now)
		record.Refusal = storedRefusal{At: now, HadOtherKey: hadOtherKey, UsedAfterOtherKey: usedAfterOtherKey}
		a.addAuditWrite(writeOfLoginKey(a.hostName, record))
	}
	b.stats.loginKeyRefusals.Add(a.tpmID, latestRefusal{required: record.Public, at: now, hadOtherKey: hadOtherKey})
}

// noteLoginKeyUse remembers that the recorded key has signed a login, and returns the refusal to store.
func (b *backend) noteLoginKeyUse(id attest.TPMID, record loginKeyRecord) storedRefusal {
	stored := record.Refusal
	if stored.At.IsZero() {
		return stored
	}
	b.stats.mu.Lock()
	defer b.stats.mu.Unlock()
	recent := b.recentRefusal(id, record)
	if recent.At.IsZero() {
		return storedRefusal{}
	}
	if latest, ok := b.stats.latestRefusal(id, record); ok {
		latest.usedSince = true
		b.stats.loginKeyRefusals.Add(id, latest)
	}
	stored.UsedSince = true
	stored.UsedAfterOtherKey = stored.UsedAfterOtherKey || recent.HadOtherKey
	return stored
}
