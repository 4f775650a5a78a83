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
	agentPortCheck     = "agent serves the certificate that the registrar holds"
	agentAttestedCheck = "agent is attested"
)

const (
	maxConcurrentAgentChecks = 8           // agents that are asked about at the same time
	attestationTimeout       = time.Minute // how long an attestation of an agent is waited for at most
)

// Attested checks every agent that a tenant's item lists: it must serve the certificate that the
// registrar holds, and the verifier's count must go up within a minute. An agent that the verifier has
// given up since certificates last changed, here or there, is reactivated once for each change.
func (i *Installer) Attested(ctx context.Context, items []Item) []Finding {
	hs := newHostState(i)
	defer hs.close()
	if err := loadForInspection(ctx, hs, items); errors.Is(err, ErrNotInstalled) {
		return nil // Verify reports that
	} else if err != nil {
		return []Finding{{Check: installedCheck, Err: hs.config.addDiskHint(err)}}
	}
	m := findMember(hs.members, keylime.Tenant)
	if m == nil || len(m.item.Agents) == 0 {
		return nil
	}
	checker, err := newAgentChecker(ctx, hs, m)
	if err != nil {
		return []Finding{{Certificate: m.item.Name, Check: agentAttestedCheck, Err: err}}
	}
	findings := make([][]Finding, len(m.item.Agents))
	var group errgroup.Group
	group.SetLimit(maxConcurrentAgentChecks)
	for idx, agent := range m.item.Agents {
		group.Go(func() error {
			findings[idx] = checker.check(ctx, agent)
			return nil
		})
	}
	_ = group.Wait() // what goes wrong is a finding
	return slices.Concat(findings...)
}

// check runs both checks of one agent. One that pushes its evidence has no port.
func (ac *agentChecker) check(ctx context.Context, agent string) []Finding {
	attested := Finding{Certificate: ac.tenantName, Agent: agent, Check: agentAttestedCheck}
	state, err := ac.verifier.AgentState(ctx, agent)
	if err == nil && state.Pushes() {
		attested.Detail, attested.Err = ac.awaitPushAttestation(ctx, agent, state)
		return []Finding{attested}
	}
	port := Finding{Certificate: ac.tenantName, Agent: agent, Check: agentPortCheck}
	target, portErr := ac.checkPort(ctx, agent)
	if port.Err = portErr; portErr == nil {
		port.Detail = probe.Serial(target.Leaf) + " at " + target.Address
	}
	timeout := min(state.MaxInterval(), ac.timeout)
	if err == nil && state.GivenUp() {
		if port.Err != nil {
			err = fmt.Errorf("operational_state %s; it is not reactivated before its port answers as it should", state.State)
		} else if attested.Did, err = ac.reactivate(ctx, agent, state, target.Leaf.NotBefore); err == nil {
			timeout *= 2 // the verifier begins anew
		}
	}
	if err == nil {
		attested.Detail, err = ac.awaitAttestation(ctx, agent, state, timeout, attested.Did != "")
	}
	attested.Err = err
	return []Finding{port, attested}
}

// checkPort makes a complete request at the agent's own port, with the tenant's
// certificate. What is served there must be what the registrar holds.
func (ac *agentChecker) checkPort(ctx context.Context, agent string) (probe.Target, error) {
	registration, err := ac.registrar.Registration(ctx, agent)
	if err != nil {
		return probe.Target{}, err
	}
	target, err := registration.Target(ac.host.current.bundle())
	if err == nil {
		err = probe.Agent(ctx, target, ac.tenantCert)
	}
	return target, err
}

// awaitAttestation waits until the verifier has counted another attestation. If that may
// take too long, the age of the last one has to do.
func (ac *agentChecker) awaitAttestation(ctx context.Context, agent string, first probe.Attestation, timeout time.Duration, reactivated bool) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	ticker := time.NewTicker(max(timeout/20, 200*time.Millisecond))
	defer ticker.Stop()
	for last := first; ; {
		if !reactivated && !last.Goes() {
			return "", last.Healthy(time.Now())
		}
		select {
		case <-ctx.Done():
			return evaluateStalledCount(first, last, timeout)
		case <-ticker.C:
		}
		latest, err := ac.verifier.AgentState(ctx, agent)
		if ctx.Err() == nil && err != nil {
			return "", err
		}
		if err == nil {
			last = latest
		}
		if last.Count != first.Count && last.Healthy(time.Now()) == nil {
			return fmt.Sprintf("attestation_count %d, then %d; operational_state %s", first.Count, last.Count, last.State), nil
		}
	}
}

// evaluateStalledCount judges a count that did not move for as long as was waited.
func evaluateStalledCount(first, last probe.Attestation, waited time.Duration) (string, error) {
	if err := last.Healthy(time.Now()); err != nil {
		return "", err
	}
	if waited < last.MaxInterval() {
		age := time.Since(time.Unix(last.Last, 0)).Round(time.Second)
		return fmt.Sprintf("attestation_count %d, %s ago; the next is due within %s", last.Count, age, last.MaxInterval()), nil
	}
	return "", errhint.Errorf("look at the verifier's log", "attestation_count stays at %d for %s", first.Count, waited)
}

// awaitPushAttestation waits until the verifier has counted another attestation of a push agent. If that may
// take too long, the verifier's verdict has to do.
func (ac *agentChecker) awaitPushAttestation(ctx context.Context, agent string, first probe.Attestation) (string, error) {
	timeout := min(first.MaxInterval(), ac.timeout)
	deadline := time.Now().Add(timeout)
	ticker := time.NewTicker(max(timeout/20, 200*time.Millisecond))
	defer ticker.Stop()
	for {
		status, err := ac.verifier.Agent(ctx, agent)
		if err != nil {
			return "", err
		}
		attested, expired := status.Verdict == probe.VerdictAttested, time.Now().After(deadline)
		switch {
		case status.Verdict == probe.VerdictFailed:
			return "", pushFailedError(agent, status.Reason)
		case attested && status.Count != first.Count:
			return fmt.Sprintf("attestation_count %d, then %d; push mode", first.Count, status.Count), nil
		case attested && expired && timeout < first.MaxInterval():
			return fmt.Sprintf("attestation_count %d; push mode; the next is due within %s", status.Count, first.MaxInterval()), nil
		case !attested && status.Verdict != probe.VerdictPending:
			return "", errhint.Errorf(silentPushHint, "%s", status)
		case expired:
			return "", errhint.Errorf(silentPushHint, "attestation_count stays at %d for %s", status.Count, timeout)
		}
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-ticker.C:
		}
	}
}

const silentPushHint = "check that the host is on and that its Keylime agent is running; the agent's log shows whether it reaches the verifier"

// pushFailedError returns the error for a push agent whose evidence was rejected. Reactivating does
// not clear its verdict.
func pushFailedError(agent, reason string) error {
	update := termsafe.Command("keylime_tenant", "-c", "update", "--push-model", "--uuid", agent)
	return errhint.Errorf("fix and reboot the host. If it has attest in fleet.toml, run omen apply HOST. "+
		"Otherwise add the agent again, and append the options for its policies: "+update, "%s", reason)
}

// agentChecker asks Keylime about agents, as the tenant of this host.
type agentChecker struct {
	host                *hostState
	tenantName          string // name of its certificate
	tenantCert          *tls.Certificate
	verifier, registrar *probe.Client
	certsChangedAt      time.Time // when this host's set last changed; zero if the verifier is elsewhere
	timeout             time.Duration
	mu                  sync.Mutex
}

func newAgentChecker(ctx context.Context, hs *hostState, tenant *member) (*agentChecker, error) {
	own, err := hs.current.pair(tenant.item.Name)
	if err != nil {
		return nil, err
	}
	checker := &agentChecker{host: hs, timeout: attestationTimeout, tenantName: tenant.item.Name, tenantCert: tlsCertificate(ctx, own, serializeSignFunc(hs.config.Sign))}
	if checker.verifier, err = checker.newClient(tenant, keylime.Verifier); err == nil {
		checker.registrar, err = checker.newClient(tenant, keylime.Registrar)
	}
	if err == nil && findMember(hs.members, keylime.Verifier) != nil {
		checker.certsChangedAt, err = hs.store.Switched()
	}
	return checker, err
}

// newClient returns a client of this host's verifier or registrar, which must serve what is installed,
// or else of the one that the tenant's settings name.
func (ac *agentChecker) newClient(tenant *member, profile string) (*probe.Client, error) {
	if svc := serviceByProfile(ac.host.services, profile); svc != nil {
		return probe.NewClient(svc.probeTarget(ac.host.current), ac.tenantCert)
	}
	ip, port, err := loadServerAddress(ac.host.config, tenant.profile, profile, nil)
	if err != nil {
		return nil, err
	}
	return probe.NewClient(probe.Target{Address: probe.Address(ip, port), Bundle: ac.host.current.bundle()}, ac.tenantCert)
}

// serializeSignFunc makes the TPM sign for one handshake at a time.
func serializeSignFunc(sign SignFunc) SignFunc {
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

// reactivationsFile is the record of agents that were reactivated, beside the generations.
const reactivationsFile = "reactivated"

// reactivationRecord says for which change of certificates each agent was reactivated.
type reactivationRecord struct {
	Version int                  `json:"version"`
	Agents  map[string]time.Time `json:"agents"` // by UUID
}

func (r *reactivationRecord) Check() error {
	if r.Version != 1 || len(r.Agents) > maxReactivations {
		return errors.New("record of reactivated agents of another version, or too long")
	}
	return nil
}

// maxReactivations bounds the record.
const maxReactivations = 4096

// reactivate makes the verifier ask an agent again that it has given up. The agent must have been
// attested when its own certificates or the verifier's last changed: an earlier failure is not our
// doing. An agent that is given up a second time needs an administrator.
func (ac *agentChecker) reactivate(ctx context.Context, agent string, state probe.Attestation, issuedAt time.Time) (string, error) {
	var lastChange time.Time // the last one that the agent's attestation has outlived
	for _, changedAt := range []time.Time{ac.certsChangedAt, issuedAt} {
		if !changedAt.IsZero() && state.WorkedAt(changedAt) && changedAt.After(lastChange) {
			lastChange = changedAt
		}
	}
	if lastChange.IsZero() {
		return "", needsOperatorError(agent, "operational_state %s since before certificates changed here or there; last attested %s",
			state.State, time.Unix(state.Last, 0).UTC().Format(time.RFC3339))
	}
	ac.mu.Lock()
	defer ac.mu.Unlock()
	if err := ac.recordReactivation(agent, lastChange); err != nil {
		return "", err
	}
	if err := ac.verifier.Reactivate(ctx, agent); err != nil {
		return "", needsOperatorError(agent, "reactivate: %w", err)
	}
	ac.host.config.Log.Info("agent reactivated", "agent", agent, "change", lastChange)
	return fmt.Sprintf("reactivated: the verifier had given it up (%s) since certificates changed at %s",
		state.Event, lastChange.UTC().Format(time.RFC3339)), nil
}

// recordReactivation records that an agent is about to be reactivated for a change, and refuses
// where it was before. The lock of this host's installations keeps others out.
func (ac *agentChecker) recordReactivation(agent string, changedAt time.Time) (err error) {
	lock, err := ac.host.config.tryLock()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	reactivated := &reactivationRecord{}
	exists, _, err := record.Recall(ac.host.store.Dir, reactivationsFile, reactivated, ac.host.config.Log)
	if err != nil {
		return err
	}
	if recordedAt, ok := reactivated.Agents[agent]; exists && ok && !recordedAt.Before(changedAt) {
		return needsOperatorError(agent, "operational_state 7 again: it was reactivated since certificates changed at %s, and is not twice",
			changedAt.UTC().Format(time.RFC3339))
	}
	if !exists || reactivated.Agents == nil || len(reactivated.Agents) >= maxReactivations {
		reactivated = &reactivationRecord{Version: 1, Agents: map[string]time.Time{}}
	}
	reactivated.Agents[agent] = changedAt
	return record.Write(ac.host.store.Dir, reactivationsFile, reactivated)
}

// needsOperatorError returns the error for an agent that only an administrator can bring back.
func needsOperatorError(agent, format string, args ...any) error {
	return errhint.Errorf("look at the agent, then: "+termsafe.Command("keylime_tenant", "-c", "reactivate", "--uuid", agent), format, args...)
}
