// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/util/errhint"
)

// Allowed describes a policy that [Allow] has extended.
type Allowed struct {
	Result
	// InUse is always true. It tells "omen apply" that the omen on the tenant's host has waited for the verifier.
	InUse bool `json:"in_use"`
	// InHostPolicies is always true. It tells "omen apply" that this omen has also waited for the hosts' own policies.
	InHostPolicies bool `json:"in_host_policies"`
}

// Allow merges the inputs into a policy in the verifier, and waits until the verifier uses the result. The
// policy keeps its name and its earlier digests, so attestation continues on hosts with either version of a program.
//
// If the policy is [keylimestate.LocalPolicy], Allow creates it if necessary.
//
// Allow also waits if it has added nothing, because an earlier call may have been interrupted.
func Allow(ctx context.Context, name string, in Inputs) (Allowed, error) {
	result, err := runChange(ctx, name, in, (*change).allow)
	if err != nil {
		return Allowed{}, err
	}
	if err := awaitVerifier(ctx, name); err != nil {
		hint := strings.TrimSpace("run the same command again before a host installs the programs\n" + errhint.Of(err))
		return Allowed{}, errhint.Errorf(hint, "wait until the verifier uses the runtime policy %q: %w", name, err)
	}
	return Allowed{Result: result, InUse: true, InHostPolicies: true}, nil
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

func awaitVerifier(ctx context.Context, name string) error {
	tenant, err := keylimetenant.Open(ctx)
	if err != nil {
		return err
	}
	defer tenant.Close()
	if err := awaitCopies(ctx, tenant, name, wakeController); err != nil {
		return err
	}
	return tenant.AwaitReload(ctx)
}

// Checksums lists the programs of a source in the format of sha256sum, for [Allow] on another machine. Only the
// additions of hosts with attest_programs need the markers of .deb files, which omen has not always accepted.
func Checksums(ctx context.Context, source string, withMarkers bool) ([]byte, error) {
	list, err := readSources(ctx, []string{source})
	if !withMarkers {
		list = list.WithoutMarkers()
	}
	return list.Encode(), err
}
