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

// statistics count what this process has seen since it started. Nothing decides
// by them.
type statistics struct {
	mu          sync.Mutex
	since       time.Time
	challenges  uint64
	logins      uint64
	refused     map[attest.Rule]uint64
	wouldRefuse map[string]uint64 // role/check → logins that enforcing would have refused
	alarms      []alarm
	// lastRefusals are the last refusals of proven TPMs: what a host does not hear, its
	// operator can read.
	lastRefusals *lru.Cache[attest.TPMID, lastRefusal]
}

// lastRefusal is why a proven TPM was refused.
type lastRefusal struct {
	at     time.Time
	rule   attest.Rule
	detail string
}

// maxLastRefusals is of how many TPMs the last refusal is kept.
const maxLastRefusals = 1 << 12

// alarm is something that an operator should look at: it does not happen to
// honest hosts.
type alarm struct {
	At     time.Time    `json:"at"`
	Rule   attest.Rule  `json:"rule"`
	Host   string       `json:"host,omitempty"`
	TPMID  attest.TPMID `json:"tpm_id"`
	Detail string       `json:"detail"`
	Times  int          `json:"times"`
}

// maxAlarms is how many alarms are kept, the latest of each TPM and rule: one TPM
// that rings all the time does not hide the others.
const maxAlarms = 100

func newStatistics(now time.Time) (*statistics, error) {
	last, err := lru.New[attest.TPMID, lastRefusal](maxLastRefusals)
	if err != nil {
		return nil, err
	}
	return &statistics{since: now, refused: map[attest.Rule]uint64{}, wouldRefuse: map[string]uint64{}, lastRefusals: last}, nil
}

// recordOutcome notes how a proven TPM fared.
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

func (s *statistics) increment(n *uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*n++
}

func (s *statistics) countRefusal(rule attest.Rule) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refused[rule]++
}

func (s *statistics) countWouldRefuse(role string, checks []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, check := range checks {
		s.wouldRefuse[role+"/"+check]++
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

// responseData is the answer to an operator.
func (s *statistics) responseData(seenWrites uint64) map[string]any {
	s.mu.Lock()
	defer s.mu.Unlock()
	refused := map[string]any{}
	for rule, n := range s.refused {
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
		"since": s.since.UTC().Format(time.RFC3339), "challenges": s.challenges, "logins": s.logins,
		"refused": refused, "would_refuse": maps.Clone(s.wouldRefuse), "alarms": alarms, "last_seen_writes": seenWrites,
	}
}
