// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// The checks of one of Keylime's agents.
const (
	checkAgentPort = "agent serves the certificate that the registrar holds"
	checkAgent     = "agent is attested"
)

const (
	atOnce   = 8           // agents that are asked about at the same time
	patience = time.Minute // how long an attestation of an agent is waited for at most
)

// Attested checks every agent that a tenant's item lists: it must serve the certificate that the
// registrar holds, and the verifier's count must go up within a minute. An agent that the verifier has
// given up since certificates last changed, here or there, is reactivated once for each change.
func (i *Installer) Attested(ctx context.Context, items []Item) []Finding {
	f := newFound(i)
	defer f.close()
	if err := examine(ctx, f, items); errors.Is(err, ErrNotInstalled) {
		return nil // Verify reports that
	} else if err != nil {
		return []Finding{{Check: checkInstalled, Err: f.site.explainDisk(err)}}
	}
	m := memberOf(f.members, keylime.Tenant)
	if m == nil || len(m.item.Agents) == 0 {
		return nil
	}
	w, err := newWatch(ctx, f, m)
	if err != nil {
		return []Finding{{Certificate: m.item.Name, Check: checkAgent, Err: err}}
	}
	findings := make([][]Finding, len(m.item.Agents))
	var group errgroup.Group
	group.SetLimit(atOnce)
	for n, agent := range m.item.Agents {
		group.Go(func() error {
			findings[n] = w.judge(ctx, agent)
			return nil
		})
	}
	_ = group.Wait() // what goes wrong is a finding
	return slices.Concat(findings...)
}

// judge runs both checks of one agent. One that pushes its evidence has no port.
func (w *watch) judge(ctx context.Context, agent string) []Finding {
	attested := Finding{Certificate: w.tenant, Agent: agent, Check: checkAgent}
	state, err := w.verifier.AgentState(ctx, agent)
	if err == nil && state.Pushes() {
		attested.Detail, attested.Err = w.awaitPush(ctx, agent, state)
		return []Finding{attested}
	}
	port := Finding{Certificate: w.tenant, Agent: agent, Check: checkAgentPort}
	target, errPort := w.port(ctx, agent)
	if port.Err = errPort; errPort == nil {
		port.Detail = probe.Serial(target.Leaf) + " at " + target.Address
	}
	wait := min(state.MaxInterval(), w.patience)
	if err == nil && state.GivenUp() {
		if port.Err != nil {
			err = fmt.Errorf("operational_state %s; it is not reactivated before its port answers as it should", state.State)
		} else if attested.Did, err = w.reactivate(ctx, agent, state, target.Leaf.NotBefore); err == nil {
			wait *= 2 // the verifier begins anew
		}
	}
	if err == nil {
		attested.Detail, err = w.awaitCount(ctx, agent, state, wait, attested.Did != "")
	}
	attested.Err = err
	return []Finding{port, attested}
}

// port makes a complete request at the agent's own port, with the tenant's
// certificate. What is served there must be what the registrar holds.
func (w *watch) port(ctx context.Context, agent string) (probe.Target, error) {
	registration, err := w.registrar.Registration(ctx, agent)
	if err != nil {
		return probe.Target{}, err
	}
	target, err := registration.Target(w.found.current.bundle())
	if err == nil {
		err = probe.Agent(ctx, target, w.own)
	}
	return target, err
}

// awaitCount waits until the verifier has counted another attestation. If that may
// take too long, the age of the last one has to do.
func (w *watch) awaitCount(ctx context.Context, agent string, first probe.Attestation, wait time.Duration, revived bool) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	ticker := time.NewTicker(max(wait/20, 200*time.Millisecond))
	defer ticker.Stop()
	for last := first; ; {
		if !revived && !last.Goes() {
			return "", last.Healthy(time.Now())
		}
		select {
		case <-ctx.Done():
			return judgeStalled(first, last, wait)
		case <-ticker.C:
		}
		now, err := w.verifier.AgentState(ctx, agent)
		if ctx.Err() == nil && err != nil {
			return "", err
		}
		if err == nil {
			last = now
		}
		if last.Count != first.Count && last.Healthy(time.Now()) == nil {
			return fmt.Sprintf("attestation_count %d, then %d; operational_state %s", first.Count, last.Count, last.State), nil
		}
	}
}

// judgeStalled judges a count that did not move for as long as was waited.
func judgeStalled(first, last probe.Attestation, waited time.Duration) (string, error) {
	if err := last.Healthy(time.Now()); err != nil {
		return "", err
	}
	if waited < last.MaxInterval() {
		age := time.Since(time.Unix(last.Last, 0)).Round(time.Second)
		return fmt.Sprintf("attestation_count %d, %s ago; the next is due within %s", last.Count, age, last.MaxInterval()), nil
	}
	return "", errhint.Errorf("look at the verifier's log", "attestation_count stays at %d for %s", first.Count, waited)
}

// awaitPush waits until the verifier has counted another attestation of a push agent. If that may
// take too long, the verifier's verdict has to do.
func (w *watch) awaitPush(ctx context.Context, agent string, first probe.Attestation) (string, error) {
	wait := min(first.MaxInterval(), w.patience)
	deadline := time.Now().Add(wait)
	ticker := time.NewTicker(max(wait/20, 200*time.Millisecond))
	defer ticker.Stop()
	for {
		status, err := w.verifier.Agent(ctx, agent)
		if err != nil {
			return "", err
		}
		attested, expired := status.Verdict == probe.VerdictAttested, time.Now().After(deadline)
		switch {
		case status.Verdict == probe.VerdictFailed:
			return "", errPushFailed(agent, status.Reason)
		case attested && status.Count != first.Count:
			return fmt.Sprintf("attestation_count %d, then %d; push mode", first.Count, status.Count), nil
		case attested && expired && wait < first.MaxInterval():
			return fmt.Sprintf("attestation_count %d; push mode; the next is due within %s", status.Count, first.MaxInterval()), nil
		case !attested && status.Verdict != probe.VerdictPending:
			return "", errhint.Errorf(silentPushRemedy, "%s", status)
		case expired:
			return "", errhint.Errorf(silentPushRemedy, "attestation_count stays at %d for %s", status.Count, wait)
		}
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-ticker.C:
		}
	}
}

const silentPushRemedy = "check that the host is on and that its Keylime agent is running; the agent's log shows whether it reaches the verifier"

// errPushFailed returns the error for a push agent whose evidence was rejected. Reactivating does
// not clear its verdict.
func errPushFailed(agent, reason string) error {
	update := termsafe.Command("keylime_tenant", "-c", "update", "--push-model", "--uuid", agent)
	return errhint.Errorf("fix and reboot the host. If it has attest in fleet.toml, run omen apply HOST. "+
		"Otherwise add the agent again, and append the options for its policies: "+update, "%s", reason)
}

// watch asks Keylime about agents, as the tenant of this host.
type watch struct {
	found               *found
	tenant              string // name of its certificate
	own                 *tls.Certificate
	verifier, registrar *probe.Client
	changed             time.Time // when this host's set last changed; zero if the verifier is elsewhere
	patience            time.Duration
	mu                  sync.Mutex
}

func newWatch(ctx context.Context, f *found, tenant *member) (*watch, error) {
	own, err := f.current.pair(tenant.item.Name)
	if err != nil {
		return nil, err
	}
	w := &watch{found: f, patience: patience, tenant: tenant.item.Name, own: forTLS(ctx, own, oneByOne(f.site.Sign))}
	if w.verifier, err = w.client(tenant, keylime.Verifier); err == nil {
		w.registrar, err = w.client(tenant, keylime.Registrar)
	}
	if err == nil && memberOf(f.members, keylime.Verifier) != nil {
		w.changed, err = f.store.Switched()
	}
	return w, err
}

// client returns a client of this host's verifier or registrar, which must serve what is installed,
// or else of the one that the tenant's settings name.
func (w *watch) client(tenant *member, profile string) (*probe.Client, error) {
	if p := programOf(w.found.programs, profile); p != nil {
		return probe.NewClient(p.target(w.found.current), w.own)
	}
	ip, port, err := serverIn(w.found.site, tenant.profile, profile, nil)
	if err != nil {
		return nil, err
	}
	return probe.NewClient(probe.Target{Address: probe.Address(ip, port), Bundle: w.found.current.bundle()}, w.own)
}

// oneByOne makes the TPM sign for one handshake at a time.
func oneByOne(sign SignFunc) SignFunc {
	if sign == nil {
		return nil
	}
	var mu sync.Mutex
	return func(ctx context.Context, key, digest []byte) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		return sign(ctx, key, digest)
	}
}

// reactivatedName is the record of agents that were reactivated, beside the generations.
const reactivatedName = "reactivated"

// reactivations says for which change of certificates each agent was reactivated.
type reactivations struct {
	Version int                  `json:"version"`
	Agents  map[string]time.Time `json:"agents"` // by UUID
}

func (r *reactivations) Check() error {
	if r.Version != 1 || len(r.Agents) > maxReactivated {
		return errors.New("record of reactivated agents of another version, or too long")
	}
	return nil
}

// maxReactivated bounds the record.
const maxReactivated = 4096

// reactivate makes the verifier ask an agent again that it has given up. The agent must have been
// attested when its own certificates or the verifier's last changed: an earlier failure is not our
// doing. An agent that is given up a second time needs an administrator.
func (w *watch) reactivate(ctx context.Context, agent string, state probe.Attestation, issued time.Time) (string, error) {
	var change time.Time // the last one that the agent's attestation has outlived
	for _, at := range []time.Time{w.changed, issued} {
		if !at.IsZero() && state.WorkedAt(at) && at.After(change) {
			change = at
		}
	}
	if change.IsZero() {
		return "", errGivenUp(agent, "operational_state %s since before certificates changed here or there; last attested %s",
			state.State, time.Unix(state.Last, 0).UTC().Format(time.RFC3339))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.once(agent, change); err != nil {
		return "", err
	}
	if err := w.verifier.Reactivate(ctx, agent); err != nil {
		return "", errGivenUp(agent, "reactivate: %w", err)
	}
	w.found.site.Log.Info("agent reactivated", "agent", agent, "change", change)
	return fmt.Sprintf("reactivated: the verifier had given it up (%s) since certificates changed at %s",
		state.Event, change.UTC().Format(time.RFC3339)), nil
}

// once records that an agent is about to be reactivated for a change, and refuses
// where it was before. The lock of this host's installations keeps others out.
func (w *watch) once(agent string, change time.Time) (err error) {
	lock, err := w.found.site.takeLock()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	done := &reactivations{}
	there, _, err := record.Recall(w.found.store.Dir, reactivatedName, done, w.found.site.Log)
	if err != nil {
		return err
	}
	if at, known := done.Agents[agent]; there && known && !at.Before(change) {
		return errGivenUp(agent, "operational_state 7 again: it was reactivated since certificates changed at %s, and is not twice",
			change.UTC().Format(time.RFC3339))
	}
	if !there || done.Agents == nil || len(done.Agents) >= maxReactivated {
		done = &reactivations{Version: 1, Agents: map[string]time.Time{}}
	}
	done.Agents[agent] = change
	return record.Write(w.found.store.Dir, reactivatedName, done)
}

// errGivenUp returns the error for an agent that only an administrator can bring back.
func errGivenUp(agent, format string, args ...any) error {
	return errhint.Errorf("look at the agent, then: "+termsafe.Command("keylime_tenant", "-c", "reactivate", "--uuid", agent), format, args...)
}
