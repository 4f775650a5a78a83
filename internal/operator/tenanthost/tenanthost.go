// SPDX-License-Identifier: Apache-2.0

// Package tenanthost reads and extends Keylime's runtime policies for "omen plan", "omen apply" and omen-setup.
//
// Only the tenant may do that, and the tenant of another fleet may be on this machine. The package therefore
// works only on a host that has tenant in the fleet file. Start reading at [Policies.Guard]. [Commands] takes
// "omen runtime-policy add" and "check" to that host.
package tenanthost

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
)

// Runner runs commands on hosts. [remote.Client] implements it.
type Runner interface {
	GuardInstall(h *fleet.Host, guard remote.InstallGuard)
	AddToPolicy(ctx context.Context, tenant fleet.Host, policy string, checksums []byte) ([]byte, error)
}

// Policies adds the omen-agent package to runtime policies, once for each policy and package file.
type Policies struct {
	Fleet  *fleet.Fleet
	Runner Runner

	additions sync.Map // maps a policy's name to its *additions
}

// additions holds the outcome for each package file. Its mutex also serializes the changes of the policy.
type additions struct {
	mu       sync.Mutex
	bySource map[source]error
}

// A source is a file, and the way in which it is added.
type source struct {
	file        string
	isAdditions bool
}

// Guard keeps the package from h until the verifier allows it in each of the policies. onAdd receives a note
// about each policy that was changed for h.
func (p *Policies) Guard(h *fleet.Host, policies []planner.RuntimePolicy, onAdd func(note string)) {
	p.Runner.GuardInstall(h, func(ctx context.Context, file string) error {
		for _, policy := range policies {
			note := func() { onAdd("added the package to " + policy.String()) }
			if err := p.Allow(ctx, policy, file, note); err != nil {
				// The cause is not wrapped, so that the caller does not mistake it for a failure to reach h or OpenBao.
				return errhint.Errorf(strings.TrimSpace(errhint.Of(err)+"\n"+skipHint), "the package was not installed, because omen cannot allow it in %s: %s", policy, err.Error())
			}
		}
		return nil
	})
}

const skipHint = `if you have allowed the package in the policy yourself, add --skip-policy. See "Upgrade omen-agent" in /usr/share/doc/omen/docs/reference/runtime-policies.md`

// AllowSaved adds saved checksums to the additions of a host. onAdd receives a note if that has changed the policy.
func (p *Policies) AllowSaved(ctx context.Context, policy planner.RuntimePolicy, saved planner.SavedChecksums, onAdd func(note string)) error {
	err := p.Allow(ctx, policy, saved.File, func() { onAdd(fmt.Sprintf("added %s to %s", saved, policy)) })
	if err == nil {
		return nil
	}
	hint := fmt.Sprintf(`to continue without it, pass %s to "omen runtime-policy add" yourself, and add --skip-policy`, saved.File)
	// The cause is not wrapped, for the same reason as in Guard.
	return errhint.Errorf(strings.TrimSpace(errhint.Of(err)+"\n"+hint), "cannot allow %s in %s: %s", saved, policy, err.Error())
}

// Allow returns once the verifier allows the programs of a package or an unpacked image in a policy. It calls onAdd
// if it has changed the policy.
func (p *Policies) Allow(ctx context.Context, policy planner.RuntimePolicy, file string, onAdd func()) error {
	err := p.addOnce(ctx, policy, file, onAdd)
	switch {
	case !errors.Is(err, keylimetenant.ErrNoPolicy):
		return err
	case policy.MayBeMissing:
		return nil
	case !policy.IsManual:
		return err
	case !isLocal(p.Fleet):
		return errors.New("the verifier does not reveal its name")
	}
	if err := runtimepolicy.CheckAllAllow(ctx, file); err != nil {
		return fmt.Errorf("the verifier does not reveal its name, and %s", err.Error())
	}
	return nil
}

func (p *Policies) addOnce(ctx context.Context, policy planner.RuntimePolicy, file string, onAdd func()) error {
	value, _ := p.additions.LoadOrStore(policy.Name, &additions{bySource: map[source]error{}})
	done := value.(*additions)
	done.mu.Lock()
	defer done.mu.Unlock()
	key := source{file, policy.IsAdditions}
	if err, isDone := done.bySource[key]; isDone {
		return err
	}
	count, err := p.add(ctx, policy, file)
	done.bySource[key] = err
	if count > 0 {
		onAdd()
	}
	return err
}

// add returns the number of digests that the policy has gained.
func (p *Policies) add(ctx context.Context, policy planner.RuntimePolicy, file string) (int, error) {
	name := policy.Name
	tenant := Find(p.Fleet)
	if tenant == nil {
		return 0, errors.New("no host in the fleet file has tenant")
	}
	checksums, err := runtimepolicy.Checksums(ctx, file, policy.IsAdditions)
	if err != nil {
		return 0, errors.New(err.Error()) // without its hint, which is for the tenant's host
	}
	output, err := p.Runner.AddToPolicy(ctx, *tenant, name, checksums)
	if err != nil {
		return 0, explainFailedAdd(err, policy, tenant.Name)
	}
	var result runtimepolicy.Allowed
	if err := json.Unmarshal(output, &result); err != nil || result.Policy != name {
		return 0, fmt.Errorf(`"omen runtime-policy add" has printed %.100q on %s`, output, tenant.Name)
	}
	if !result.InUse || (policy.IsAdditions && !result.InHostPolicies) { // even if it has added nothing, because an earlier run may have just changed the policy
		return result.Added, errhint.Errorf("upgrade omen on "+tenant.Name+", then run the same command again", "omen on %s is too old to wait for the verifier", tenant.Name)
	}
	return result.Added, nil
}

func explainFailedAdd(cause error, policy planner.RuntimePolicy, tenant string) error {
	// An omen that does not create the local policy is too old, and its response must not pass as "may be missing".
	if strings.HasPrefix(cause.Error(), keylimetenant.ErrNoPolicy.Error()) && policy.Name != keylimestate.LocalPolicy {
		return fmt.Errorf("%w of that name", keylimetenant.ErrNoPolicy)
	}
	err := fmt.Errorf(`"omen runtime-policy add" has failed on %s: %w`, tenant, cause)
	if policy.IsAdditions && errhint.Of(err) == "" {
		return errhint.Errorf("for attest_programs, "+tenant+" needs this version of omen", "%w", err)
	}
	return err
}

// Find returns this machine if it has tenant, and otherwise the host that polls Keylime, if any.
func Find(f *fleet.Fleet) *fleet.Host {
	tenants := f.HostsRunning("tenant")
	if i := slices.IndexFunc(tenants, func(h *fleet.Host) bool { return remote.IsLocal(h.SSH) }); i >= 0 {
		return tenants[i]
	}
	return f.Controller()
}

// isLocal reports whether this machine has tenant in the fleet file.
func isLocal(f *fleet.Fleet) bool {
	tenant := Find(f)
	return tenant != nil && remote.IsLocal(tenant.SSH)
}
