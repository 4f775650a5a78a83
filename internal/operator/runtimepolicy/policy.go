// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// excludes are regular expressions for the measurements that no list can predict. boot_aggregate
// differs between hosts and kernels. debconf and mkinitramfs run scripts under random names, in
// directories that only root can write to; see dist/ima/initramfs-tools.conf.
const excludes = `boot_aggregate$
/var/cache/debconf/tmp\.ci/[^/]+\.config\.\w{6}$
/var/cache/mkinitramfs_\w{6}/scripts/[^/]+/[^/]+$
`

// Result describes a stored policy.
type Result struct {
	Policy string `json:"policy"`
	Added  int    `json:"added"` // number of digests that the policy did not have before
	Total  int    `json:"total"`
}

// Create stores a new policy in the verifier that allows the programs in sources. A source is a
// .deb file, an .rpm file, or a directory with a root file system. Create never replaces a policy.
func Create(ctx context.Context, name string, sources []string) (Result, error) {
	if err := checkName(name); err != nil {
		return Result{}, err
	}
	list, err := readSources(ctx, sources)
	if err != nil {
		return Result{}, err
	}
	if len(list) == 0 {
		return Result{}, errors.New("the sources contain no programs")
	}
	inputs := map[string][]byte{"allowlist": list.encode(), "excludelist": []byte(excludes)}
	if err := store(ctx, "addruntimepolicy", name, inputs, list); err != nil {
		return Result{}, err
	}
	return Result{Policy: name, Added: len(list), Total: len(list)}, nil
}

// Add merges the programs in sources into a policy in the verifier. The policy keeps its name and
// its earlier digests, so attestation continues on hosts with either version of a program.
func Add(ctx context.Context, name string, sources []string) (Result, error) {
	if err := checkName(name); err != nil {
		return Result{}, err
	}
	list, err := readSources(ctx, sources)
	if err != nil {
		return Result{}, err
	}
	lock, err := lockPolicy(name)
	if err != nil {
		return Result{}, err
	}
	defer lock.Close()
	base, err := fetchPolicy(ctx, name)
	if err != nil {
		return Result{}, err
	}
	merged, err := parsePolicy(base)
	if err != nil {
		return Result{}, errhint.Errorf(`change it with Keylime's tools, or replace it with a policy from "omen runtime-policy create"`,
			"cannot extend the runtime policy %q: %w", name, err)
	}
	added := list.countMissing(merged)
	maps.Copy(merged, list)
	if added > 0 {
		inputs := map[string][]byte{"allowlist": list.encode(), "base-policy": base}
		if err := store(ctx, "updateruntimepolicy", name, inputs, merged); err != nil {
			return Result{}, err
		}
	}
	return Result{Policy: name, Added: added, Total: len(merged)}, nil
}

func checkName(name string) error {
	if !keylimestate.ValidPolicyName(name) {
		return errhint.Errorf(`the first argument is a name of up to 80 letters, digits, ".", "_" and "-"`, "%q is not a policy name", name)
	}
	return nil
}

// store builds a policy from inputs, and stores it with a command of keylime_tenant. It checks that
// the policy has the wanted entries, both before storing it and afterwards.
func store(ctx context.Context, command, name string, inputs map[string][]byte, want allowlist) error {
	dir, err := os.MkdirTemp("", "omen-runtime-policy-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	file, err := build(ctx, dir, inputs)
	if err != nil {
		return err
	}
	built, err := safefs.ReadFile(file, maxOutputSize)
	if err != nil {
		return err
	}
	if err := checkAllows(built, want); err != nil {
		return fmt.Errorf("check the policy that keylime-policy built: %w", err)
	}
	if _, err := runTenant(ctx, command, name, "--runtime-policy", file); err != nil {
		return err
	}
	stored, err := fetchPolicy(ctx, name)
	if err != nil {
		return err
	}
	if err := checkAllows(stored, want); err != nil {
		return errhint.Errorf("another machine may have changed it at the same time: run this command again", "check the stored policy: %w", err)
	}
	return nil
}

// build runs keylime-policy, and returns the path of the policy in dir. inputs maps each option of
// that tool to the content of the file that the option takes.
func build(ctx context.Context, dir string, inputs map[string][]byte) (string, error) {
	policy := filepath.Join(dir, "policy.json")
	args := []string{"create", "runtime", "--output", policy}
	for option, content := range inputs {
		file := filepath.Join(dir, option)
		if err := os.WriteFile(file, content, 0o600); err != nil {
			return "", err
		}
		args = append(args, "--"+option, file)
	}
	_, err := runTool(ctx, "keylime-policy", args...)
	return policy, err
}

func checkAllows(policy []byte, want allowlist) error {
	got, err := parsePolicy(policy)
	if err != nil {
		return err
	}
	if missing := want.countMissing(got); missing > 0 {
		return fmt.Errorf("it lacks %d of %d digests", missing, len(want))
	}
	return nil
}

// parsePolicy returns the entries of a policy. It rejects a policy of which keylime-policy would
// silently drop a part.
func parsePolicy(text []byte) (allowlist, error) {
	var policy struct {
		Signatures any                 `json:"signatures"`
		Digests    map[string][]string `json:"digests"`
		IMA        struct {
			DeviceMapper any `json:"dm_policy"`
		} `json:"ima"`
	}
	switch err := json.Unmarshal(text, &policy); {
	case err != nil:
		return nil, err
	case policy.Signatures != nil:
		return nil, errors.New("it is signed")
	case policy.IMA.DeviceMapper != nil:
		return nil, errors.New("it has device-mapper rules, which keylime-policy would drop")
	case len(policy.Digests) == 0:
		return nil, errors.New("it lists no files")
	}
	list := allowlist{}
	for path, digests := range policy.Digests {
		for _, digest := range digests {
			list[entry{path: path, digest: digest}] = true
		}
	}
	return list, nil
}
