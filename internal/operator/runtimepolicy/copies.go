// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/sleep"
)

// A host with attest_programs has a policy of its own, into which the Keylime controller copies the operator's
// additions. This file waits for those copies.

const (
	copyPollInterval = 2 * time.Second
	// copyTimeout limits the wait for one copy. It allows for a controller on another machine, which notices a
	// change only after five polls.
	copyTimeout = 10 * time.Minute
	// failingTimeout limits the wait for all failing hosts together. Only "omen runtime-policy check" needs their
	// copies, because the controller updates a policy before it adds the agent again.
	failingTimeout = 2 * time.Minute
	commandTimeout = 10 * time.Second
)

// A fleetVerifier shows a verifier's policies and agents. [keylimetenant.Tenant] implements it.
type fleetVerifier interface {
	policyStore
	Policies(ctx context.Context) ([]string, error)
	AssignedPolicies(ctx context.Context) (map[string]string, error)
	Verdict(ctx context.Context, uuid string) (keylimeapi.Verdict, error)
}

// awaitCopies waits until each attested or failing host that has the named policy as its additions has all of its
// rules. It calls wake if the controller may have work to do.
func awaitCopies(ctx context.Context, verifier fleetVerifier, d dependents, wake func(context.Context)) (warnings []string, err error) {
	names, err := verifier.Policies(ctx)
	if err != nil {
		return nil, err
	}
	copies := lists.Filter(lists.Filter(names, keylimestate.IsHostPolicy), d.mayInclude)
	if len(copies) == 0 && !d.mayGainCopy() {
		return nil, nil
	}
	wake(ctx)
	w := &copyWaiter{verifier: verifier, name: d.name, start: time.Now()}
	if w.additions, err = readEnforced(ctx, verifier, d.name); err != nil {
		return nil, err
	}
	for _, hostPolicy := range copies {
		if err := w.await(ctx, hostPolicy); err != nil {
			return nil, err
		}
	}
	return w.warnings, nil
}

// dependents tells which policies a change of the named one affects.
type dependents struct {
	name  string
	index map[string]string // see [keylimestate.AdditionsIndex]; nil without a controller on this machine
}

func findDependents(name, indexFile string) dependents {
	var index keylimestate.AdditionsIndex
	text, _ := os.ReadFile(indexFile)
	if json.Unmarshal(text, &index) != nil || time.Now().After(index.ValidUntil) {
		return dependents{name: name}
	}
	return dependents{name, index.ByHostPolicy}
}

// mayInclude reports whether a policy is the named one, or may be a copy of it.
func (d dependents) mayInclude(policy string) bool {
	if !keylimestate.IsHostPolicy(policy) {
		return policy == d.name
	}
	return cmp.Or(d.index[policy], d.name) == d.name
}

// mayGainCopy reports whether a host may get its first copy only now.
func (d dependents) mayGainCopy() bool {
	return d.name == keylimestate.LocalPolicy || slices.Contains(slices.Collect(maps.Values(d.index)), d.name)
}

// A copyWaiter waits for the copies of one policy.
type copyWaiter struct {
	verifier  fleetVerifier
	name      string
	additions allowlist.Policy
	start     time.Time

	warnings []string
}

func (w *copyWaiter) await(ctx context.Context, hostPolicy string) error {
	deadline := time.Now().Add(copyTimeout)
	for {
		requested := time.Now()
		agent, err := w.findOutdatedAgent(ctx, hostPolicy)
		if err != nil || agent == "" {
			return err
		}
		if time.Now().After(deadline) {
			return errhint.Errorf(`omen-agent on the tenant's host updates the hosts' own policies. For its state, run: omen status`,
				"after %s, the policy of the Keylime agent %s still lacks the change", copyTimeout, agent)
		}
		// Poll less often if the verifier is slow, as it is while it stores the policies of a large fleet.
		if !sleep.For(ctx, max(copyPollInterval, 2*time.Since(requested))) {
			return context.Cause(ctx)
		}
	}
}

// findOutdatedAgent returns the UUID of the Keylime agent that a host's policy is for, or "" if there is nothing
// to wait for. A host that is neither attested nor failing, such as one that is off, runs nothing that the verifier sees.
func (w *copyWaiter) findOutdatedAgent(ctx context.Context, hostPolicy string) (string, error) {
	policy, err := readEnforced(ctx, w.verifier, hostPolicy)
	switch {
	case errors.Is(err, keylimetenant.ErrNoPolicy): // deleted since the verifier listed it
		return "", nil
	case err != nil:
		return "", err
	case policy.Origin.Additions != w.name, policy.CheckIncludes(w.additions) == nil:
		return "", nil
	}
	agent := policy.Origin.Agent
	verdict, err := w.verifier.Verdict(ctx, agent)
	switch {
	case err != nil:
		return "", fmt.Errorf("read the Keylime agent %s: %w", agent, err)
	case verdict == keylimeapi.VerdictFailed && time.Since(w.start) > failingTimeout:
		w.warnings = append(w.warnings, "the policy of the failing Keylime agent "+agent+" does not have the change yet")
	case verdict == keylimeapi.VerdictFailed, verdict == keylimeapi.VerdictAttested:
		return agent, nil
	}
	return "", nil
}

// wakeController makes omen-agent on this machine read the additions now. A failure only delays the copies.
func wakeController(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	_ = exec.CommandContext(ctx, "systemctl", "--no-ask-password", "--no-block", "reload", "omen-agent.service").Run()
}
