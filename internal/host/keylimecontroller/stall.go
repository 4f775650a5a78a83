// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"errors"
	"maps"
	"time"

	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// stallDelay exceeds the longest pause of a verifier that is still retrying, which is 32 seconds by
// default.
const stallDelay = 45 * time.Second

var errStalled = errors.New("the Keylime agent responds, but the verifier has stopped polling it")

// detectStalls finds pull agents that respond to the controller while the verifier neither attests
// them nor gives up. After a database error, the verifier permanently stops polling an agent, and
// leaves its state as it was.
func (p *poll) detectStalls(ctx context.Context) {
	isStale := func(h *hostState) bool {
		return h != nil && h.verified && h.agent.Verdict == probe.VerdictRetrying && !h.status.NoMTLS
	}
	maps.DeleteFunc(p.respondingSince, func(name string, _ time.Time) bool { return !isStale(p.hosts[name]) })
	var stale []string
	for name, h := range p.hosts {
		if isStale(h) {
			stale = append(stale, name)
		}
	}
	p.stallScheduler.run(p.log, stale, func(name string) {
		_, err := p.quoteBoundAgent(ctx, *p.hosts[name].binding)
		p.mu.Lock()
		defer p.mu.Unlock()
		if err != nil {
			delete(p.respondingSince, name)
		} else if p.respondingSince[name].IsZero() {
			p.respondingSince[name] = time.Now()
		}
	})
	for name, since := range p.respondingSince {
		if h := p.hosts[name]; time.Since(since) > stallDelay || h.Status.Cause == keylimestate.CauseStalled {
			h.setCause(keylimestate.CauseStalled, errStalled)
		}
	}
}
