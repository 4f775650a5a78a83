// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// These are values of RUNTIME_POLICY_GENERATOR in Keylime. With the first, the verifier reports that an
// agent has no policy. keylime-policy writes the second.
const (
	emptyListGenerator = 1
	allowlistGenerator = 3
)

// ErrSigned means that a policy is signed, so that Omen cannot change it.
var ErrSigned = errors.New("it is signed")

// foreignFields holds the parts of a policy that only Keylime's tools create. It is never modified.
type foreignFields struct {
	members map[string]json.RawMessage // of the top-level object, without the digests
	meta    map[string]json.RawMessage

	// The following fields are parsed from members.
	generator       int
	buffers         List // keys and other data that the kernel measures
	ignoredKeyrings []string
	hasDeviceMapper bool
}

// ParsePolicy decodes the JSON of a policy. It returns [ErrSigned] for a signed policy.
func ParsePolicy(text []byte) (Policy, error) {
	var p Policy
	if err := json.Unmarshal(text, &p.foreign.members); err != nil {
		return Policy{}, err
	}
	if _, isSigned := p.foreign.members["signatures"]; isSigned {
		return Policy{}, ErrSigned
	}
	var digests, keyrings, buffers map[string][]string
	var ima struct {
		DeviceMapper    any      `json:"dm_policy"`
		IgnoredKeyrings []string `json:"ignored_keyrings"`
	}
	err := decodeMembers(p.foreign.members, map[string]any{
		"meta": &p.foreign.meta, "digests": &digests, "excludes": &p.Excludes, "verification-keys": &p.Keyring,
		"keyrings": &keyrings, "ima-buf": &buffers, "ima": &ima,
	})
	if err != nil {
		return Policy{}, err
	}
	err = decodeMembers(p.foreign.meta, map[string]any{"generator": &p.foreign.generator, "timestamp": &p.Timestamp, "omen": &p.Origin})
	if err != nil {
		return Policy{}, err
	}
	p.Files = fromTable(digests)
	p.foreign.buffers = fromTable(keyrings).Union(fromTable(buffers))
	p.foreign.ignoredKeyrings = ima.IgnoredKeyrings
	p.foreign.hasDeviceMapper = ima.DeviceMapper != nil
	delete(p.foreign.members, "digests")
	delete(p.foreign.meta, "timestamp")
	delete(p.foreign.meta, "omen")
	return p, nil
}

// ParseEnforced is like [ParsePolicy], but also reads a signed policy. It does not verify the signature.
func ParseEnforced(text []byte) (Policy, error) {
	p, err := ParsePolicy(text)
	if !errors.Is(err, ErrSigned) {
		return p, err
	}
	var envelope struct{ Payload []byte }
	if err := json.Unmarshal(text, &envelope); err != nil {
		return Policy{}, err
	}
	return ParsePolicy(envelope.Payload)
}

// decodeMembers decodes each member that exists into the target with its name.
func decodeMembers(members map[string]json.RawMessage, targets map[string]any) error {
	for name, target := range targets {
		text, exists := members[name]
		if !exists {
			continue
		}
		if err := json.Unmarshal(text, target); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

func fromTable(table map[string][]string) List {
	list := make(List, len(table))
	for name, digests := range table {
		for _, digest := range digests {
			list[Entry{Path: name, Digest: digest}] = true
		}
	}
	return list
}

// Encode returns the JSON of the policy, with every field that [ParsePolicy] has read. Equal policies have the
// same JSON.
func (p Policy) Encode() ([]byte, error) {
	meta := overlay(map[string]any{"version": 1}, p.foreign.meta)
	if p.foreign.generator <= emptyListGenerator {
		meta["generator"] = allowlistGenerator
	}
	if p.Timestamp != "" {
		meta["timestamp"] = p.Timestamp
	}
	if p.Origin != (Origin{}) {
		meta["omen"] = p.Origin
	}
	// Keylime's schema requires these members. log_hash_alg is that of the log's template hashes, and not of files.
	document := overlay(map[string]any{
		"release": 0, "keyrings": struct{}{}, "ima-buf": struct{}{},
		"ima": map[string]any{"ignored_keyrings": []string{}, "log_hash_alg": "sha1", "dm_policy": nil},
	}, p.foreign.members)
	maps.Copy(document, map[string]any{
		"meta": meta, "digests": p.Files.table(), "excludes": append([]string{}, sortedSet(p.Excludes)...), "verification-keys": p.Keyring,
	})
	return json.Marshal(document)
}

func overlay(defaults map[string]any, members map[string]json.RawMessage) map[string]any {
	for name, text := range members {
		defaults[name] = text
	}
	return defaults
}

// table returns the sorted digests of each path.
func (l List) table() map[string][]string {
	table := make(map[string][]string, len(l))
	for e := range l {
		table[e.Path] = append(table[e.Path], e.Digest)
	}
	for _, digests := range table {
		slices.Sort(digests)
	}
	return table
}
