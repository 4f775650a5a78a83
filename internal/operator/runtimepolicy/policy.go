// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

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
	tenant  policyStore
	name    string
	wanted  Rules
	confirm func(warnings []string) error // see [Replace]

	existing []byte           // JSON of the policy that is overwritten, or nil
	before   allowlist.Policy // parsed from existing
}

func runChange(ctx context.Context, name string, in Inputs, apply func(*change, context.Context) (Result, error)) (Result, error) {
	if err := CheckEditable(name); err != nil {
		return Result{}, err
	}
	wanted, err := in.Read(ctx)
	if err != nil {
		return Result{}, err
	}
	if err := wanted.checkComplete(); err != nil {
		return Result{}, err
	}
	tenant, err := keylimetenant.Open(ctx)
	if err != nil {
		return Result{}, err
	}
	defer tenant.Close()
	return apply(&change{tenant: tenant, name: name, wanted: wanted}, ctx)
}

// CheckEditable returns an error unless an operator may change a policy with that name.
func CheckEditable(name string) error {
	if keylimestate.IsHostPolicy(name) {
		return errhint.Errorf(`to allow programs on a host with attest_programs, name that host`,
			"cannot change the runtime policy %q: Omen builds the policies that are named after a TPM ID", name)
	}
	return checkName(name)
}

func checkName(name string) error {
	if !keylimestate.ValidPolicyName(name) {
		return errhint.Errorf(`the first argument is a name of up to 80 letters, digits, ".", "_" and "-"`, "%q is not a policy name", name)
	}
	return nil
}

// basePolicy returns the start of each new policy, which allows no program.
func basePolicy() allowlist.Policy {
	return allowlist.Policy{Excludes: []string{allowlist.BootAggregateExclusion}}
}

func (c *change) create(ctx context.Context) (Result, error) {
	if len(c.wanted.files.WithoutMarkers()) == 0 {
		return Result{}, errors.New("the sources contain no programs")
	}
	after, err := c.wanted.addTo(ctx, basePolicy())
	if err != nil {
		return Result{}, err
	}
	result := c.result(after)
	if len(result.Warnings) > 0 {
		if err := c.confirm(result.Warnings); err != nil {
			return Result{}, err
		}
	}
	return result, c.store(ctx, after)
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
	base, err := c.loadBase(ctx)
	if err != nil {
		return Result{}, err
	}
	if len(c.wanted.files) > 0 && usesOtherAlgorithm(base) {
		return Result{}, c.cannotChange(errors.New("its digests are not SHA-256"))
	}
	after, err := c.wanted.addTo(ctx, base)
	if err != nil {
		return Result{}, err
	}
	if c.before.CheckIncludes(after) == nil {
		return c.result(after), nil
	}
	return c.result(after), c.store(ctx, after)
}

// loadBase returns the policy to extend.
func (c *change) loadBase(ctx context.Context) (allowlist.Policy, error) {
	err := c.loadExisting(ctx)
	if errors.Is(err, keylimetenant.ErrNoPolicy) && c.name == keylimestate.LocalPolicy {
		return basePolicy(), nil
	}
	return c.before, err
}

// usesOtherAlgorithm reports whether a policy is for hosts whose logs have no SHA-256 digests.
func usesOtherAlgorithm(policy allowlist.Policy) bool {
	for e := range policy.Files {
		if allowlist.IsSHA256(e.Digest) {
			return false
		}
	}
	return len(policy.Files) > 0
}

// errPlaceholder marks the empty policy that the verifier keeps under the UUID of an agent.
var errPlaceholder = errors.New("it lists no files")

func (c *change) loadExisting(ctx context.Context) (err error) {
	if c.existing, err = c.tenant.Policy(ctx, c.name); err != nil {
		return err
	}
	if c.before, err = allowlist.ParsePolicy(c.existing); err != nil {
		return c.cannotChange(err)
	}
	if c.before.IsPlaceholder() { // the verifier checks no IMA log against it
		return c.cannotChange(errPlaceholder)
	}
	return nil
}

func (c *change) cannotChange(cause error) error {
	return errhint.Errorf(`change it with Keylime's tools, or use a new policy from "omen runtime-policy create"`,
		"cannot change the runtime policy %q: %w", c.name, cause)
}

func (c *change) result(after allowlist.Policy) Result {
	programs := after.Files.WithoutMarkers()
	r := Result{
		Policy: c.name, Added: programs.CountMissing(c.before.Files), Total: len(programs),
		AddedExcludes: lists.Subtract(after.Excludes, c.before.Excludes...), AddedKeys: len(lists.Subtract(after.Keys(), c.before.Keys()...)),
	}
	if lost := after.CheckIncludes(c.before); lost != nil {
		r.Warnings = []string{fmt.Sprintf("compared with the old policy, %v. Hosts that still run the old versions, or have run them since they booted, stay attested for now, "+
			"but can fail after a reboot or an outage. Check each host now with: %s", lost, termsafe.Command("omen", "runtime-policy", "check", c.name, "HOST"))}
	}
	return r
}

// store writes a policy, and checks that the verifier has its rules afterwards.
func (c *change) store(ctx context.Context, policy allowlist.Policy) error {
	policy.Timestamp = time.Now().Format(time.DateTime)
	text, err := policy.Encode()
	if err != nil {
		return err
	}
	if err := c.tenant.StorePolicy(ctx, c.name, text, c.existing != nil); err != nil {
		return err
	}
	stored, err := readEnforced(ctx, c.tenant, c.name)
	if err != nil {
		return err
	}
	if err := stored.CheckIncludes(policy); err != nil {
		return errhint.Errorf("another machine may have changed it at the same time: run this command again", "check the stored policy: %w", err)
	}
	return nil
}
