// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"funlab.casa/omen/internal/operator/keylimetenant"
)

// This file reads what the verifier's policies allow, and changes nothing.

// parseEnforced is like parsePolicy, but also reads a signed policy.
func parseEnforced(text []byte) (rules, error) {
	var envelope struct{ Payload []byte }
	if err := json.Unmarshal(text, &envelope); err != nil {
		return rules{}, err
	}
	if len(envelope.Payload) > 0 {
		text = envelope.Payload
	}
	return parsePolicy(text)
}

func readEnforced(ctx context.Context, tenant policyStore, name string) (rules, error) {
	text, err := tenant.Policy(ctx, name)
	if err != nil {
		return rules{}, err
	}
	r, err := parseEnforced(text)
	if err != nil {
		return rules{}, fmt.Errorf("cannot read the runtime policy %q: %w", name, err)
	}
	return r, nil
}

// allows reports whether r lists or excludes each file of wanted, and has its exclusions and keys.
func (r rules) allows(wanted rules) bool {
	m, _ := newMatcher(r) // an exclusion that omen cannot evaluate allows nothing
	for file := range wanted.files {
		if m.rejection("ima-ng", "sha256", file, "") != "" {
			return false
		}
	}
	return r.checkIncludes(rules{excludes: wanted.excludes, keys: wanted.keys}) == nil
}

// CheckAllAllow returns an error unless every named policy in the verifier allows the programs of a source.
// That includes the policy of any Keylime agent for which the verifier does not reveal the name.
func CheckAllAllow(ctx context.Context, source string) error {
	wanted, err := Inputs{Sources: []string{source}}.read(ctx)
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
	return checkEachAllows(ctx, tenant, names, wanted)
}

func checkEachAllows(ctx context.Context, tenant policyStore, names []string, wanted rules) error {
	if len(names) == 0 {
		return errors.New("the verifier has no named runtime policy")
	}
	for _, name := range names {
		policy, err := readEnforced(ctx, tenant, name)
		if err != nil {
			return err
		}
		if !policy.allows(wanted) {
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
	return policy.listsPath(path)
}

func (r rules) listsPath(path string) (bool, error) {
	m, warnings := newMatcher(r)
	if m.paths[path] || slices.ContainsFunc(m.patterns, func(p *regexp.Regexp) bool { return p.MatchString(path) }) {
		return true, nil
	}
	if len(r.keys) > 0 || len(warnings) > 0 {
		return false, errors.New("the policy has rules that omen cannot evaluate")
	}
	return false, nil
}
