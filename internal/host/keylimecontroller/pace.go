// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"cmp"
	"slices"
	"time"

	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/shared/keylimestate"
)

const (
	// lagMargin allows for the quote itself, which takes a real TPM a few seconds.
	lagMargin = 10 * time.Second
	// An overloaded verifier lets some agents wait up to delaySpread times as long as a typical one.
	delaySpread = 4
	// maxExcuse limits what hosts can gain by answering slowly.
	maxExcuse = 5 * time.Minute
)

// A pace holds the recent times between the attestations of one agent.
type pace struct {
	count         int // the agent's attestations until lastAttested
	lastAttested  time.Time
	quoteInterval time.Duration

	// gaps are the mean times between attestations in the last two measurements, or 0 if there were fewer.
	gaps [2]time.Duration
}

// gap returns the shorter measurement, because a host's reboot lengthens only one.
func (p pace) gap() time.Duration { return min(p.gaps[0], p.gaps[1]) }

// paces has the agents that the verifier attests or tries to reach, keyed by UUID.
type paces map[string]pace

// next returns the paces that include a new reading of the verifier.
func (earlier paces) next(agents map[string]keylimeapi.AgentStatus) paces {
	current := paces{}
	for uuid, agent := range agents {
		if agent.Verdict != keylimeapi.VerdictAttested && agent.Verdict != keylimeapi.VerdictRetrying {
			continue
		}
		before, isKnown := earlier[uuid]
		now := pace{count: agent.Count, lastAttested: agent.LastAttested, quoteInterval: agent.QuoteInterval}
		switch {
		case !isKnown || now.count < before.count || before.lastAttested.IsZero(): // the count restarts when an agent is added again
		case now.count == before.count:
			now.gaps = before.gaps
		default:
			now.gaps = [2]time.Duration{before.gaps[1], now.lastAttested.Sub(before.lastAttested) / time.Duration(now.count-before.count)}
		}
		current[uuid] = now
	}
	return current
}

// lag returns nil unless most of the measured agents wait more than twice the verifier's quote_interval, plus lagMargin.
func (all paces) lag() *keylimestate.Lag {
	var measured []pace
	for _, p := range all {
		if p.gap() > 0 && p.quoteInterval > 0 {
			measured = append(measured, p)
		}
	}
	if len(measured) == 0 {
		return nil
	}
	slices.SortFunc(measured, func(a, b pace) int { return cmp.Compare(a.gap(), b.gap()) })
	median := measured[(len(measured)-1)/2]
	if median.gap() <= 2*median.quoteInterval+lagMargin {
		return nil
	}
	return &keylimestate.Lag{Measured: uint32(median.gap().Seconds()), QuoteInterval: uint32(median.quoteInterval.Seconds())}
}

// excuseLateQuotes counts an agent as attested if its quote is late only by as much as the verifier's load explains.
// An overloaded verifier would otherwise get its hosts reported as unreachable, and be restarted for a stall.
// responseTime shows the load before there are two measurements.
func (all paces) excuseLateQuotes(agents map[string]keylimeapi.AgentStatus, responseTime time.Duration) {
	delay := responseTime
	if lag := all.lag(); lag != nil {
		delay = max(delay, time.Duration(lag.Measured)*time.Second)
	}
	for uuid, agent := range agents {
		if agent.Overdue > 0 && agent.Overdue <= min(delaySpread*delay, maxExcuse) {
			agent.Verdict = keylimeapi.VerdictAttested
			agent.Reason = ""
			agents[uuid] = agent
		}
	}
}
