// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"funlab.casa/omen/attest"
)

// statistics holds the counters and alarms since this process started. They are informational: no
// login decision depends on them.
type statistics struct {
	mu                sync.Mutex
	since             time.Time
	challenges        uint64
	logins            uint64
	deferrals         uint64
	refusalCounts     map[attest.Rule]uint64
	wouldRefuseCounts map[string]uint64 // failures in monitor mode, keyed by "role/check"
	alarms            []alarm
	// lastRefusals holds the latest refusal for each TPM that has proven its identity. Operators
	// can read the detail here, which is withheld from the host.
	lastRefusals *lru.Cache[attest.TPMID, lastRefusal]
	// loginKeyRefusals holds the latest login of each TPM that lacked the login key.
	loginKeyRefusals *lru.Cache[attest.TPMID, latestRefusal]
}

// lastRefusal records why a login with a valid TPM proof was rejected.
type lastRefusal struct {
	at     time.Time
	rule   attest.Rule
	detail string
}

// maxLastRefusals is the number of TPMs whose last refusal is kept.
const maxLastRefusals = 1 << 12

// alarm is an event that honest hosts do not cause and that an operator should investigate.
type alarm struct {
	At     time.Time    `json:"at"`
	Rule   attest.Rule  `json:"rule"`
	Host   string       `json:"host,omitempty"`
	TPMID  attest.TPMID `json:"tpm_id"`
	Detail string       `json:"detail"`
	Times  int          `json:"times"`
}

// maxAlarms is the number of alarms that are kept. Each combination of TPM and rule takes only one
// entry, so that one noisy TPM cannot evict the alarms of others.
const maxAlarms = 100

func newStatistics(now time.Time) (*statistics, error) {
	last, err := lru.New[attest.TPMID, lastRefusal](maxLastRefusals)
	if err != nil {
		return nil, err
	}
	withoutKey, err := lru.New[attest.TPMID, latestRefusal](maxLastRefusals)
	if err != nil {
		return nil, err
	}
	return &statistics{
		since: now, refusalCounts: map[attest.Rule]uint64{}, wouldRefuseCounts: map[string]uint64{}, lastRefusals: last, loginKeyRefusals: withoutKey,
	}, nil
}

// recordOutcome stores why a login with a valid TPM proof was rejected, or clears the TPM's last
// refusal if the login succeeded. It ignores logins that failed with a storage error.
func (s *statistics) recordOutcome(id attest.TPMID, at time.Time, err error) {
	var r *attest.Refusal
	switch {
	case err == nil:
		s.lastRefusals.Remove(id)
	case errors.As(err, &r):
		s.lastRefusals.Add(id, lastRefusal{at: at, rule: r.Rule, detail: r.Detail})
	}
}

func (s *statistics) countChallenge() { s.increment(&s.challenges) }

func (s *statistics) countLogin() { s.increment(&s.logins) }

func (s *statistics) countDeferral() { s.increment(&s.deferrals) }

func (s *statistics) increment(n *uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*n++
}

func (s *statistics) countRefusal(rule attest.Rule) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refusalCounts[rule]++
}

func (s *statistics) countWouldRefuse(role string, checks []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, check := range checks {
		s.wouldRefuseCounts[role+"/"+check]++
	}
}

func (s *statistics) addAlarm(a alarm) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.Times = 1
	i := slices.IndexFunc(s.alarms, func(other alarm) bool { return other.Rule == a.Rule && other.TPMID == a.TPMID })
	switch {
	case i >= 0:
		a.Times += s.alarms[i].Times
		s.alarms = slices.Delete(s.alarms, i, i+1)
	case len(s.alarms) >= maxAlarms:
		s.alarms = slices.Delete(s.alarms, 0, 1)
	}
	s.alarms = append(s.alarms, a)
}

// responseData returns the response of the statistics endpoint.
func (s *statistics) responseData(seenWrites uint64) map[string]any {
	s.mu.Lock()
	defer s.mu.Unlock()
	refused := map[string]any{}
	for rule, n := range s.refusalCounts {
		refused[string(rule)] = n
	}
	alarms := make([]map[string]any, 0, len(s.alarms))
	for _, a := range s.alarms {
		alarms = append(alarms, map[string]any{
			"at": a.At.Format(time.RFC3339), "rule": string(a.Rule), "host": a.Host,
			"tpm_id": string(a.TPMID), "detail": quoteDetail(a.Detail), "times": a.Times,
		})
	}
	return map[string]any{
		"since": s.since.UTC().Format(time.RFC3339), "challenges": s.challenges, "logins": s.logins, "deferred": s.deferrals,
		"refused": refused, "would_refuse": maps.Clone(s.wouldRefuseCounts), "alarms": alarms, "last_seen_writes": seenWrites,
	}
}
