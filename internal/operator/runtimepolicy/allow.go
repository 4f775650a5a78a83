// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
)

// Allowed describes a policy that [Allow] has extended.
type Allowed struct {
	Result
	// Paths are a few of the paths that the sources have, those with a new digest first.
	Paths []string `json:"paths,omitempty"`
	// InUse is always true. It tells "omen apply" that the omen on the tenant's host has waited for the verifier.
	InUse bool `json:"in_use"`
	// InHostPolicies is always true. It tells "omen apply" that this omen has also waited for the hosts' own policies.
	InHostPolicies bool `json:"in_host_policies"`
}

// Allow merges the rules into a policy in the verifier, and waits until the verifier uses the result. The
// policy keeps its name and its earlier digests, so attestation continues on hosts with either version of a program.
//
// If the policy is [keylimestate.LocalPolicy], Allow creates it if necessary. If no policy has the name, it may be
// the UUID of a Keylime agent, and stands for that agent's additions or named policy.
//
// Allow also waits if it has added nothing, because an earlier call may have been interrupted.
func Allow(ctx context.Context, name string, wanted Rules) (Allowed, error) {
	if err := CheckEditable(name); err != nil {
		return Allowed{}, err
	}
	tenant, err := keylimetenant.Open(ctx)
	if err != nil {
		return Allowed{}, err
	}
	defer tenant.Close()
	allowed, err := allowByNameOrUUID(ctx, tenant, name, wanted)
	if err != nil {
		return Allowed{}, err
	}
	affected := findDependents(allowed.Policy, keylimestate.AdditionsIndexFile)
	warnings, err := awaitCopies(ctx, tenant, affected, wakeController)
	if err == nil {
		err = tenant.AwaitReload(ctx, affected.mayInclude)
	}
	if err != nil {
		hint := strings.TrimSpace("run the same command again before a host installs the programs\n" + errhint.Of(err))
		return Allowed{}, errhint.Errorf(hint, "wait until the verifier uses the runtime policy %q: %w", allowed.Policy, err)
	}
	allowed.Warnings = append(allowed.Warnings, warnings...)
	allowed.InUse = true
	allowed.InHostPolicies = true
	return allowed, nil
}

func allowByNameOrUUID(ctx context.Context, verifier fleetVerifier, name string, wanted Rules) (Allowed, error) {
	c := &change{tenant: verifier, name: name, wanted: wanted}
	result, err := c.allow(ctx)
	if errors.Is(err, keylimetenant.ErrNoPolicy) || errors.Is(err, errPlaceholder) {
		policies, findErr := findAgentPolicies(ctx, verifier, name)
		if findErr != nil || policies.editable == "" {
			return Allowed{}, cmp.Or(findErr, err)
		}
		c = &change{tenant: verifier, name: policies.editable, wanted: wanted}
		result, err = c.allow(ctx)
	}
	return Allowed{Result: result, Paths: c.samplePaths()}, err
}

// samplePaths shows the operator whether the programs have got the paths that they have on the hosts.
func (c *change) samplePaths() []string {
	const count = 5
	var added, known []string
	for e := range c.wanted.files {
		switch {
		case !path.IsAbs(e.Path):
		case c.before.Files[e]:
			known = append(known, e.Path)
		default:
			added = append(added, e.Path)
		}
	}
	slices.Sort(added)
	slices.Sort(known)
	paths := slices.Compact(append(added, known...))
	return paths[:min(len(paths), count)]
}

// allow is like add, but accepts a policy that cannot be changed, such as a signed one, if it needs no change.
func (c *change) allow(ctx context.Context) (Result, error) {
	result, err := c.add(ctx)
	if err == nil || c.existing == nil {
		return result, err
	}
	if enforced, parseErr := allowlist.ParseEnforced(c.existing); parseErr == nil && c.wanted.isAllowedBy(enforced) {
		return Result{Policy: c.name, Total: len(enforced.Files.WithoutMarkers())}, nil
	}
	return result, err
}

// Checksums lists the programs of a source in the format of sha256sum, for [Allow] on another machine. Only the
// additions of hosts with attest_programs need the markers of .deb files, which omen has not always accepted.
func Checksums(ctx context.Context, source string, withMarkers bool) ([]byte, error) {
	read, err := Inputs{Sources: []string{source}}.Read(ctx)
	list := read.files
	if !withMarkers {
		list = list.WithoutMarkers()
	}
	return list.Encode(), err
}
