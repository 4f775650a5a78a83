// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
)

// Inputs describes what a policy is to allow.
type Inputs struct {
	Sources  []string // .deb files, .rpm files, lists in sha256sum format, directories and tar archives
	At       string   // the directory on the hosts that each source stands for; empty for /
	Excludes []string // regular expressions for the paths that are not checked
	KeyFiles []string // certificates or public keys for IMA file signatures
}

// Rules is the content of [Inputs]. Its JSON carries it to the tenant's host.
type Rules struct {
	files        allowlist.List
	toolExcludes []string // for the tools among files
	excludes     []string
	keys         []signingKey

	sourceKinds []sourceKind // not in the JSON
}

// Read checks and reads the inputs. It needs no verifier.
func (in Inputs) Read(ctx context.Context) (Rules, error) {
	at, err := parsePlace(in.At)
	if err != nil {
		return Rules{}, err
	}
	r := Rules{files: allowlist.List{}, excludes: in.Excludes}
	if err := checkExcludes(in.Excludes); err != nil {
		return Rules{}, err
	}
	for _, file := range in.KeyFiles {
		content, err := safefs.ReadFile(file, maxKeySize)
		if err == nil {
			err = r.addKey(content)
		}
		if err != nil {
			return Rules{}, fmt.Errorf("read %s: %w", file, err)
		}
	}
	for _, name := range in.Sources {
		s, err := readSource(ctx, name, at)
		if err != nil {
			return Rules{}, fmt.Errorf("read %s: %w", name, explainMissingTool(err))
		}
		if at == "" { // a clone's name is outside any place
			s.programs = s.programs.WithClones()
		}
		maps.Copy(r.files, s.programs.WithEmptyMemory())
		r.toolExcludes = lists.Union(r.toolExcludes, s.toolExcludes()...)
		r.sourceKinds = append(r.sourceKinds, s.kind)
	}
	return r, nil
}

func (r *Rules) addKey(content []byte) error {
	key, err := parseKey(content)
	r.keys = append(r.keys, key)
	return err
}

// checkComplete rejects the rules for a new policy if their only directories are no images, as after a mistake in a path.
func (r Rules) checkComplete() error {
	if slices.Contains(r.sourceKinds, directorySource) && !slices.Contains(r.sourceKinds, imageSource) {
		return errhint.Errorf("pass the top directory of an image, which has usr/bin. Directories with your own files may follow it", "the directory is not a root file system")
	}
	return nil
}

// addTo returns a policy that also has the rules. A policy that [Create] did not make gains no exclusions for
// tools, because its author has chosen what to exclude.
func (r Rules) addTo(ctx context.Context, policy allowlist.Policy) (_ allowlist.Policy, err error) {
	if slices.Contains(policy.Excludes, allowlist.BootAggregateExclusion) {
		policy.Excludes = lists.Union(policy.Excludes, r.toolExcludes...)
	}
	policy.Excludes = lists.Union(policy.Excludes, r.excludes...)
	policy.Files = policy.Files.Union(r.files)
	policy.Keyring, err = extendKeyring(ctx, policy, r.keys)
	return policy, err
}

type encodedRules struct {
	Files        string   `json:"files"` // in the format of sha256sum
	ToolExcludes []string `json:"tool_excludes"`
	Excludes     []string `json:"excludes"`
	Keys         [][]byte `json:"keys"`
}

// MarshalJSON implements [json.Marshaler].
func (r Rules) MarshalJSON() ([]byte, error) {
	encoded := encodedRules{Files: string(r.files.Encode()), ToolExcludes: r.toolExcludes, Excludes: r.excludes}
	for _, key := range r.keys {
		encoded.Keys = append(encoded.Keys, key.file)
	}
	return json.Marshal(encoded)
}

// UnmarshalJSON repeats the checks of [Inputs.Read].
func (r *Rules) UnmarshalJSON(text []byte) error {
	var encoded encodedRules
	if err := json.Unmarshal(text, &encoded); err != nil {
		return err
	}
	files, err := allowlist.DecodeList([]byte(encoded.Files))
	if err != nil {
		return err
	}
	*r = Rules{files: files, toolExcludes: encoded.ToolExcludes, excludes: encoded.Excludes}
	for _, content := range encoded.Keys {
		if err := r.addKey(content); err != nil {
			return err
		}
	}
	return checkExcludes(slices.Concat(r.toolExcludes, r.excludes))
}
