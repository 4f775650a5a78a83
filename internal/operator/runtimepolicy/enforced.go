// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
)

// This file reads what the verifier's policies allow, and changes nothing.

func readEnforced(ctx context.Context, tenant policyStore, name string) (allowlist.Policy, error) {
	text, err := tenant.Policy(ctx, name)
	if err != nil {
		return allowlist.Policy{}, err
	}
	policy, err := allowlist.ParseEnforced(text)
	if err != nil {
		return allowlist.Policy{}, fmt.Errorf("cannot read the runtime policy %q: %w", name, err)
	}
	return policy, nil
}

// isAllowedBy reports whether a policy lists or excludes each of the files, and has the exclusions and keys.
func (r Rules) isAllowedBy(policy allowlist.Policy) bool {
	m, _ := allowlist.NewMatcher(policy) // an exclusion that omen cannot evaluate allows nothing
	for file := range r.files.WithoutMarkers() {
		if !policy.Files[file] && !m.Excludes(file.Path) {
			return false
		}
	}
	return len(lists.Subtract(r.excludes, policy.Excludes...)) == 0 && hasKeys(policy, r.keys)
}

// CheckAllAllow returns an error unless every named policy in the verifier allows the programs of a source.
// That includes the policy of any Keylime agent for which the verifier does not reveal the name.
func CheckAllAllow(ctx context.Context, source string) error {
	wanted, err := Inputs{Sources: []string{source}}.Read(ctx)
	if err != nil {
		return err
	}
	tenant, err := keylimetenant.Open(ctx)
	if err != nil {
		return err
	}
	defer tenant.Close()
	names, err := tenant.NamedPolicies(ctx)
	if err != nil {
		return err
	}
	return checkEachAllows(ctx, tenant, slices.DeleteFunc(names, keylimestate.IsHostPolicy), wanted)
}

func checkEachAllows(ctx context.Context, tenant policyStore, names []string, wanted Rules) error {
	if len(names) == 0 {
		return errors.New("the verifier has no named runtime policy")
	}
	for _, name := range names {
		policy, err := readEnforced(ctx, tenant, name)
		if err != nil {
			return err
		}
		if !wanted.isAllowedBy(policy) {
			return fmt.Errorf("runtime policy %q lacks some of the programs", name)
		}
	}
	return nil
}

// ListsPath reports whether a policy lists or excludes a path. It fails if the policy may allow the file in
// another way, such as by its signature.
func ListsPath(ctx context.Context, name, path string) (bool, error) {
	tenant, err := keylimetenant.Open(ctx)
	if err != nil {
		return false, err
	}
	defer tenant.Close()
	policy, err := readEnforced(ctx, tenant, name)
	if err != nil {
		return false, err
	}
	return listsPath(policy, path)
}

func listsPath(policy allowlist.Policy, path string) (bool, error) {
	m, warnings := allowlist.NewMatcher(policy)
	if m.Covers(path) {
		return true, nil
	}
	if len(policy.Keys()) > 0 || len(warnings) > 0 {
		return false, errors.New("the policy has rules that omen cannot evaluate")
	}
	return false, nil
}
