// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// Inputs describes what a policy is to allow.
type Inputs struct {
	Sources  []string // .deb files, .rpm files, lists in sha256sum format, and root file systems
	Excludes []string // regular expressions for the paths that are not checked
	KeyFiles []string // certificates or public keys for IMA file signatures
}

// Result describes a stored policy.
type Result struct {
	Policy string `json:"policy"`
	Added  int    `json:"added"` // number of digests that the policy did not have before
	Total  int    `json:"total"`

	AddedExcludes []string `json:"added_excludes,omitempty"`
	AddedKeys     int      `json:"added_keys,omitempty"`
	Warnings      []string `json:"warnings,omitempty"`
}

// Create stores a new policy in the verifier. It never replaces a policy.
func Create(ctx context.Context, name string, in Inputs) (Result, error) {
	return runChange(ctx, name, in, (*change).create)
}

// Replace is like [Create], but discards an existing policy with that name. If that drops any rule, it
// first passes the warnings to confirm, whose error cancels the change.
func Replace(ctx context.Context, name string, in Inputs, confirm func(warnings []string) error) (Result, error) {
	return runChange(ctx, name, in, func(c *change, ctx context.Context) (Result, error) {
		c.confirm = confirm
		return c.replace(ctx)
	})
}

// A policyStore reads and writes the verifier's policies. [keylimetenant.Tenant] implements it.
type policyStore interface {
	Policy(ctx context.Context, name string) ([]byte, error)
	StorePolicy(ctx context.Context, name string, policy []byte, exists bool) error
}

// A change is one write of a policy.
type change struct {
	tenant   policyStore
	name     string
	keyFiles []string
	wanted   rules                         // from the inputs
	confirm  func(warnings []string) error // see [Replace]

	existing []byte // JSON of the policy that is overwritten, or nil
	before   rules  // parsed from existing
}

func runChange(ctx context.Context, name string, in Inputs, apply func(*change, context.Context) (Result, error)) (Result, error) {
	if err := checkName(name); err != nil {
		return Result{}, err
	}
	wanted, err := in.read(ctx)
	if err != nil {
		return Result{}, err
	}
	tenant, err := keylimetenant.Open(ctx)
	if err != nil {
		return Result{}, err
	}
	defer tenant.Close()
	return apply(&change{tenant: tenant, name: name, keyFiles: in.KeyFiles, wanted: wanted}, ctx)
}

func (in Inputs) read(ctx context.Context) (r rules, err error) {
	for _, pattern := range in.Excludes {
		if err := checkExclude(pattern); err != nil {
			return r, err
		}
	}
	r.excludes = in.Excludes
	for _, file := range in.KeyFiles {
		key, err := readKey(file)
		if err != nil {
			return r, fmt.Errorf("read %s: %w", file, err)
		}
		r.keys = append(r.keys, string(key))
	}
	r.files, err = readSources(ctx, in.Sources)
	return r, err
}

func checkName(name string) error {
	if !keylimestate.ValidPolicyName(name) {
		return errhint.Errorf(`the first argument is a name of up to 80 letters, digits, ".", "_" and "-"`, "%q is not a policy name", name)
	}
	return nil
}

func (c *change) create(ctx context.Context) (Result, error) {
	if len(c.wanted.files) == 0 {
		return Result{}, errors.New("the sources contain no programs")
	}
	c.wanted.excludes = slices.Concat([]string{bootAggregate}, c.wanted.files.neededExcludes(), c.wanted.excludes)
	result := c.result(c.wanted)
	if len(result.Warnings) > 0 {
		if err := c.confirm(result.Warnings); err != nil {
			return Result{}, err
		}
	}
	return result, c.store(ctx, nil, c.wanted)
}

func (c *change) replace(ctx context.Context) (Result, error) {
	lock, err := lockPolicy(c.name)
	if err != nil {
		return Result{}, err
	}
	defer lock.Close()
	if err := c.loadExisting(ctx); err != nil && !errors.Is(err, keylimetenant.ErrNoPolicy) {
		return Result{}, err
	}
	return c.create(ctx)
}

func (c *change) add(ctx context.Context) (Result, error) {
	lock, err := lockPolicy(c.name)
	if err != nil {
		return Result{}, err
	}
	defer lock.Close()
	if err := c.loadExisting(ctx); err != nil {
		return Result{}, err
	}
	c.wanted.excludes = slices.Concat(c.before.excludesFor(c.wanted.files), c.wanted.excludes)
	merged := c.before.merge(c.wanted)
	if c.before.checkIncludes(c.wanted) == nil {
		return c.result(merged), nil
	}
	return c.result(merged), c.store(ctx, c.existing, merged)
}

func (c *change) loadExisting(ctx context.Context) (err error) {
	if c.existing, err = c.tenant.Policy(ctx, c.name); err != nil {
		return err
	}
	if c.before, err = parseEditable(c.existing); err != nil {
		return errhint.Errorf(`change it with Keylime's tools, or use a new policy from "omen runtime-policy create"`,
			"cannot change the runtime policy %q: %w", c.name, err)
	}
	return nil
}

func (c *change) result(after rules) Result {
	r := Result{
		Policy: c.name, Added: after.files.countMissing(c.before.files), Total: len(after.files),
		AddedExcludes: subtract(after.excludes, c.before.excludes), AddedKeys: len(subtract(after.keys, c.before.keys)),
	}
	if lost := after.checkIncludes(c.before); lost != nil {
		r.Warnings = []string{fmt.Sprintf("compared with the old policy, %v. Hosts that still run the old versions, or have run them since they booted, stay attested for now, "+
			"but can fail after a reboot or an outage. Check each host now with: %s", lost, termsafe.Command("omen", "runtime-policy", "check", c.name, "HOST"))}
	}
	return r
}

// store builds a policy from base, which may be nil, and the inputs. It checks that the policy has
// the expected rules, both before storing it and afterwards.
func (c *change) store(ctx context.Context, base []byte, expected rules) error {
	built, err := c.build(ctx, base)
	if err != nil {
		return err
	}
	if err := checkAllows(built, expected); err != nil {
		return fmt.Errorf("check the policy that keylime-policy built: %w", err)
	}
	if err := c.tenant.StorePolicy(ctx, c.name, built, c.existing != nil); err != nil {
		return err
	}
	stored, err := c.tenant.Policy(ctx, c.name)
	if err != nil {
		return err
	}
	if err := checkAllows(stored, expected); err != nil {
		return errhint.Errorf("another machine may have changed it at the same time: run this command again", "check the stored policy: %w", err)
	}
	return nil
}

// build runs keylime-policy, and returns the JSON of the policy.
func (c *change) build(ctx context.Context, base []byte) ([]byte, error) {
	dir, err := os.MkdirTemp("", "omen-runtime-policy-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	policy := filepath.Join(dir, "policy.json")
	args := []string{"create", "runtime", "--output", policy}
	inputs := map[string][]byte{"base-policy": base, "allowlist": c.wanted.files.encode(), "excludelist": []byte(strings.Join(c.wanted.excludes, "\n"))}
	for option, content := range inputs {
		if len(content) == 0 {
			continue
		}
		file := filepath.Join(dir, option)
		if err := os.WriteFile(file, content, 0o600); err != nil {
			return nil, err
		}
		args = append(args, "--"+option, file)
	}
	for i, original := range c.keyFiles {
		file := filepath.Join(dir, fmt.Sprintf("key-%d", i))
		if err := copyKeyFile(original, file); err != nil {
			return nil, err
		}
		args = append(args, "--add-ima-signature-verification-key="+file)
	}
	if output, err := runKeylimePolicy(ctx, dir, args...); err != nil {
		return nil, fmt.Errorf("%w%s", err, errorSuffix(output))
	}
	return safefs.ReadFile(policy, maxOutputSize)
}

func checkAllows(policy []byte, want rules) error {
	got, err := parsePolicy(policy)
	if err != nil {
		return err
	}
	return got.checkIncludes(want)
}
