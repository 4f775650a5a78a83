// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

// rules is the content of a runtime policy.
type rules struct {
	files    allowlist
	excludes []string
	keys     []string // public keys for file signatures, in DER

	// Only Keylime's tools create the following rules.
	buffers         allowlist // keys and other data that the kernel measures
	ignoredKeyrings []string
	hasDeviceMapper bool
}

func parsePolicy(text []byte) (rules, error) {
	var policy struct {
		Signatures        any
		Digests, Keyrings map[string][]string
		Excludes          []string
		Buffers           map[string][]string `json:"ima-buf"`
		Keys              string              `json:"verification-keys"`
		IMA               struct {
			DeviceMapper    any      `json:"dm_policy"`
			IgnoredKeyrings []string `json:"ignored_keyrings"`
		}
	}
	if err := json.Unmarshal(text, &policy); err != nil {
		return rules{}, err
	}
	if policy.Signatures != nil {
		return rules{}, errors.New("it is signed")
	}
	return rules{
		files: newAllowlist(policy.Digests), excludes: policy.Excludes, keys: parseKeyring(policy.Keys),
		buffers: newAllowlist(policy.Keyrings, policy.Buffers), ignoredKeyrings: policy.IMA.IgnoredKeyrings, hasDeviceMapper: policy.IMA.DeviceMapper != nil,
	}, nil
}

// parseEditable rejects a policy that keylime-policy cannot extend, or of which it would silently
// drop a part.
func parseEditable(text []byte) (rules, error) {
	r, err := parsePolicy(text)
	switch {
	case err != nil:
		return r, err
	case r.hasDeviceMapper:
		return r, errors.New("it has device-mapper rules, which keylime-policy would drop")
	case len(r.files) == 0:
		return r, errors.New("it lists no files")
	}
	return r, nil
}

func newAllowlist(tables ...map[string][]string) allowlist {
	list := allowlist{}
	for _, table := range tables {
		for name, digests := range table {
			for _, digest := range digests {
				list[entry{path: name, digest: digest}] = true
			}
		}
	}
	return list
}

// merge returns r with the files, exclusions and keys of other.
func (r rules) merge(other rules) rules {
	r.files = maps.Clone(r.files)
	maps.Copy(r.files, other.files)
	r.excludes = slices.Concat(r.excludes, other.excludes)
	r.keys = slices.Concat(r.keys, other.keys)
	return r
}

// checkIncludes returns an error that names the rules of other that r lacks.
func (r rules) checkIncludes(other rules) error {
	var lacks []string
	if count := other.files.countMissing(r.files) + other.buffers.countMissing(r.buffers); count > 0 {
		lacks = append(lacks, termsafe.Count(count, "digest"))
	}
	if keys := subtract(other.keys, r.keys); len(keys) > 0 {
		lacks = append(lacks, termsafe.Count(len(keys), "signing key"))
	}
	for _, pattern := range subtract(other.excludes, r.excludes) {
		lacks = append(lacks, "the exclusion "+termsafe.Quote(pattern))
	}
	if len(lacks) > 0 {
		return errors.New("it lacks " + strings.Join(lacks, ", "))
	}
	return nil
}

// subtract returns the distinct items of a that are not in b.
func subtract(a, b []string) (rest []string) {
	for _, item := range a {
		if !slices.Contains(b, item) && !slices.Contains(rest, item) {
			rest = append(rest, item)
		}
	}
	return rest
}
