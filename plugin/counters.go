// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"cmp"
	"context"

	"funlab.casa/omen/attest"
)

// checkCounters rejects a TPM whose counters or clock have gone backward. The reset and restart
// counts (TPM 2.0 Part 2, 10.11.1) only increase, except that a reset sets the restart count to
// zero. Within one boot, the clock only increases too. A decrease means that TPM2_Clear was called,
// or that two machines are using the same TPM identity.
//
// If another login of the same TPM was accepted after this login's challenge was issued, this quote
// may simply be the older of the two. In that case a lower clock is tolerated, and lower counts
// cause an [attest.RuleState] refusal without an alarm, so the host starts over.
func (b *backend) checkCounters(ctx context.Context, rd recordReader, a *admission, p proof) error {
	q := p.quote
	last, wasSeen, err := b.lastSeen.get(ctx, rd.storage, a.tpmID)
	if err != nil {
		return err
	}
	overlapsOtherLogin := wasSeen && p.challenge.issuedAt < last.admittedAt
	if a.pin != nil && isEarlierBoot(q.ResetCount, q.RestartCount, a.pin.ResetCount, a.pin.RestartCount) {
		if overlapsOtherLogin {
			return attest.Refuse(attest.RuleState, "host %s rebooted during the login", a.hostName)
		}
		return b.rejectAsClone(a, "reset count %d, restart count %d; before: reset count %d, restart count %d",
			q.ResetCount, q.RestartCount, a.pin.ResetCount, a.pin.RestartCount)
	}
	sameBoot := wasSeen && last.resetCount == q.ResetCount && last.restartCount == q.RestartCount
	if !sameBoot || q.Clock >= last.clock || overlapsOtherLogin {
		return nil
	}
	return b.rejectAsClone(a, "TPM clock went back to %d from %d without a reboot", q.Clock, last.clock)
}

// isEarlierBoot reports whether the first pair of reset and restart counts precedes the second
// pair.
func isEarlierBoot(reset, restart, otherReset, otherRestart uint32) bool {
	return cmp.Or(cmp.Compare(reset, otherReset), cmp.Compare(restart, otherRestart)) < 0
}

func (b *backend) rejectAsClone(a *admission, format string, args ...any) error {
	refusal := attest.Refuse(attest.RuleClone, format, args...)
	b.raiseAlarm(attest.RuleClone, a.hostName, a.tpmID, refusal.Detail)
	refusal.Detail = "host " + a.hostName + ": " + refusal.Detail
	return refusal
}

// raiseAlarm logs a suspicious event, one that honest hosts never cause, and adds it to the
// statistics.
func (b *backend) raiseAlarm(rule attest.Rule, host string, id attest.TPMID, detail string) {
	b.Logger().Error("alarm", "rule", string(rule), "host", host, "tpm_id", string(id), "detail", quoteDetail(detail))
	b.stats.addAlarm(alarm{At: b.wallClock(), Rule: rule, Host: host, TPMID: id, Detail: detail})
}

// recordLogin records an accepted login in the last-seen table and the statistics.
func (b *backend) recordLogin(a *admission, p proof) {
	b.lastSeen.record(a.tpmID, lastSeenEntry{
		unixTime: b.wallClock().Unix(), clock: p.quote.Clock, resetCount: p.quote.ResetCount, restartCount: p.quote.RestartCount,
		admittedAt: b.challenges.now(),
	})
	b.backlog.recordLogin(a.tpmID, p.challenge.issuedAt, b.challenges.now())
	b.stats.countLogin()
	b.stats.countWouldRefuse(p.request.Role, a.failedMonitorChecks)
}
