// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/util/errhint"
)

// Allowed describes a policy that [Allow] has extended.
type Allowed struct {
	Result
	// InUse is always true. It tells "omen apply" that the omen on the tenant's host has waited for the verifier.
	InUse bool `json:"in_use"`
}

// Allow merges the inputs into a policy in the verifier, and waits until the verifier uses the result. The
// policy keeps its name and its earlier digests, so attestation continues on hosts with either version of a program.
//
// Allow also waits if it has added nothing, because an earlier call may have been interrupted.
func Allow(ctx context.Context, name string, in Inputs) (Allowed, error) {
	result, err := runChange(ctx, name, in, (*change).allow)
	if err != nil {
		return Allowed{}, err
	}
	if err := awaitVerifier(ctx); err != nil {
		return Allowed{}, errhint.Errorf("run the same command again before a host installs the programs", "wait until the verifier uses the runtime policy %q: %w", name, err)
	}
	return Allowed{Result: result, InUse: true}, nil
}

// allow is like add, but accepts a policy that cannot be changed, such as a signed one, if it needs no change.
func (c *change) allow(ctx context.Context) (Result, error) {
	result, err := c.add(ctx)
	if err == nil || c.existing == nil {
		return result, err
	}
	if enforced, parseErr := allowlist.ParseEnforced(c.existing); parseErr == nil && c.wanted.isAllowedBy(enforced) {
		return Result{Policy: c.name, Total: len(enforced.Files)}, nil
	}
	return result, err
}

func awaitVerifier(ctx context.Context) error {
	tenant, err := keylimetenant.Open(ctx)
	if err != nil {
		return err
	}
	defer tenant.Close()
	return tenant.AwaitReload(ctx)
}

// Checksums lists the programs of a source in the format of sha256sum, for [Allow] on another machine.
func Checksums(ctx context.Context, source string) ([]byte, error) {
	list, err := readSources(ctx, []string{source})
	return list.Encode(), err
}
