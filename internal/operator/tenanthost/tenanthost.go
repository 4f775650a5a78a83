// SPDX-License-Identifier: Apache-2.0

// Package tenanthost reads and extends Keylime's runtime policies for "omen plan", "omen apply" and omen-setup.
//
// Only the tenant may do that, and the tenant of another fleet may be on this machine. The package therefore
// works only on a host that has tenant in the fleet file. Start reading at [Policies.Guard].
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
	mu     sync.Mutex
	byFile map[string]error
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
	value, _ := p.additions.LoadOrStore(policy.Name, &additions{byFile: map[string]error{}})
	done := value.(*additions)
	done.mu.Lock()
	defer done.mu.Unlock()
	if err, isDone := done.byFile[file]; isDone {
		return err
	}
	count, err := p.add(ctx, policy.Name, file)
	done.byFile[file] = err
	if count > 0 {
		onAdd()
	}
	return err
}

// add returns the number of digests that the policy has gained.
func (p *Policies) add(ctx context.Context, name, file string) (int, error) {
	tenant := Find(p.Fleet)
	if tenant == nil {
		return 0, errors.New("no host in the fleet file has tenant")
	}
	checksums, err := runtimepolicy.Checksums(ctx, file, false)
	if err != nil {
		return 0, errors.New(err.Error()) // without its hint, which is for the tenant's host
	}
	output, err := p.Runner.AddToPolicy(ctx, *tenant, name, checksums)
	if err != nil && strings.HasPrefix(err.Error(), keylimetenant.ErrNoPolicy.Error()) {
		return 0, fmt.Errorf("%w of that name", keylimetenant.ErrNoPolicy)
	}
	if err != nil {
		return 0, fmt.Errorf(`"omen runtime-policy add" has failed on %s: %w`, tenant.Name, err)
	}
	var result runtimepolicy.Allowed
	if err := json.Unmarshal(output, &result); err != nil || result.Policy != name {
		return 0, fmt.Errorf(`"omen runtime-policy add" has printed %.100q on %s`, output, tenant.Name)
	}
	if !result.InUse { // even if it has added nothing, because an earlier run may have just changed the policy
		return result.Added, errhint.Errorf("upgrade omen on "+tenant.Name+", then run the same command again", "omen on %s is too old to wait for the verifier", tenant.Name)
	}
	return result.Added, nil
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
