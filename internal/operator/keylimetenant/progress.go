// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"context"
	"slices"
	"time"

	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/util/sleep"
)

const (
	// attestationsAsProof is two, because the first quote may be from before a restart of the Keylime agent.
	attestationsAsProof = 2
	// resumeTimeout allows for a slow TPM, and for a Keylime agent that omen-agent must add to the verifier again.
	resumeTimeout = 5 * time.Minute
)

// AttestedAgents returns the sorted UUIDs of the Keylime agents that the verifier attests.
func (t *Tenant) AttestedAgents(ctx context.Context) (uuids []string, err error) {
	agents, err := t.verifier.Agents(ctx)
	for uuid, agent := range agents {
		if agent.Verdict == keylimeapi.VerdictAttested {
			uuids = append(uuids, uuid)
		}
	}
	slices.Sort(uuids)
	return uuids, err
}

// Verdict returns "" if the verifier lacks the Keylime agent.
func (t *Tenant) Verdict(ctx context.Context, uuid string) (keylimeapi.Verdict, error) {
	if uuid == "" {
		return "", nil
	}
	agent, err := t.verifier.Agent(ctx, uuid)
	if keylimeapi.NotFound(err) {
		return "", nil
	}
	return agent.Verdict, err
}

// AwaitAttestations waits until the verifier has accepted new evidence from each of the Keylime agents. It returns
// the state of those that have failed or timed out, by UUID.
func (t *Tenant) AwaitAttestations(ctx context.Context, uuids []string) (unattested map[string]string, err error) {
	return awaitAttestations(ctx, t.verifier.Agents, uuids)
}

// progress counts the changes of an agent's last attestation. The verifier's own count restarts if the agent is
// added again.
type progress struct {
	last    time.Time
	changes int
}

func (p *progress) observe(agent keylimeapi.AgentStatus) {
	if agent.LastAttested.After(p.last) {
		p.last = agent.LastAttested
		p.changes++
	}
}

func awaitAttestations(ctx context.Context, listAgents func(context.Context) (map[string]keylimeapi.AgentStatus, error), uuids []string) (map[string]string, error) {
	start := time.Now()
	current, err := listAgents(ctx)
	if err != nil {
		return nil, err
	}
	waiting := map[string]*progress{}
	for _, uuid := range uuids {
		waiting[uuid] = &progress{last: current[uuid].LastAttested}
	}
	unattested := map[string]string{}
	for delay := time.Second; len(waiting) > 0; {
		if !sleep.For(ctx, delay) {
			return nil, context.Cause(ctx)
		}
		requested := time.Now()
		if current, err = listAgents(ctx); err != nil {
			return nil, err
		}
		delay = max(time.Second, 2*time.Since(requested)) // the list is slow for a large fleet
		for uuid, p := range waiting {
			agent := current[uuid]
			p.observe(agent)
			if agent.Verdict == keylimeapi.VerdictAttested && p.changes >= attestationsAsProof {
				delete(waiting, uuid)
			} else if reason := reasonToGiveUp(agent, time.Since(start)); reason != "" {
				unattested[uuid] = reason
				delete(waiting, uuid)
			}
		}
	}
	return unattested, nil
}

// reasonToGiveUp returns "" while the agent may still be attested. agent is the zero value if the verifier lacks it.
func reasonToGiveUp(agent keylimeapi.AgentStatus, elapsed time.Duration) string {
	switch {
	case agent.Verdict == keylimeapi.VerdictFailed:
		return agent.String()
	case elapsed < resumeTimeout:
		return ""
	case agent.Verdict == "":
		return "missing from the verifier"
	case agent.Verdict != keylimeapi.VerdictAttested:
		return agent.String()
	case elapsed < reloadTimeout: // the site may have a long quote_interval
		return ""
	}
	return "no longer polled"
}
