// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// Policy is the content of a runtime policy. The zero value is an empty policy.
type Policy struct {
	Files    List
	Excludes []string // regular expressions for the start of the paths that are not checked
	Keyring  string   // public keys for file signatures, in Keylime's encoding; see [Policy.Keys]

	Origin    Origin // set only in a host's own policy
	Timestamp string // of the last change, if the writer has recorded it

	foreign foreignFields
}

// Origin records what the Keylime controller has built a host's own policy from.
type Origin struct {
	Additions string `json:"additions"` // name of the policy with the operator's additions
	Digest    string `json:"digest"`    // from [Policy.Digest] of that policy
	Agent     string `json:"agent"`     // UUID of the host's Keylime agent
}

// HostPolicy returns a host's own policy, which allows the operator's additions and the programs of the
// host's packages. It fills in origin.Digest. Only the packages bring exclusions for their tools, because the
// additions may have a tool's path from a container, or from the host itself.
func HostPolicy(additions Policy, packages List, origin Origin) Policy {
	origin.Digest = additions.Digest()
	return Policy{
		Files:    additions.Files.Union(packages),
		Excludes: sortedSet(additions.Excludes, []string{BootAggregateExclusion}, packages.ToolExcludes()),
		Keyring:  additions.Keyring,
		Origin:   origin,
		foreign:  additions.foreign,
	}
}

func sortedSet(parts ...[]string) []string {
	items := slices.Concat(parts...)
	slices.Sort(items)
	return slices.Compact(items)
}

// Digest returns a SHA-256 digest in hex that changes whenever the policy's rules change.
func (p Policy) Digest() string {
	hash := sha256.New()
	fmt.Fprintf(hash, "%q %q %q %q %q", p.Files.Encode(), sortedSet(p.Excludes), p.Keyring, p.foreign.buffers.Encode(), p.foreign.members["ima"])
	return hex.EncodeToString(hash.Sum(nil))
}

// CheckIncludes returns an error that names the rules of other that p lacks.
func (p Policy) CheckIncludes(other Policy) error {
	var lacks []string
	digests := other.foreign.buffers.CountMissing(p.foreign.buffers)
	markers := 0
	for e := range other.Files {
		switch {
		case p.Files[e]:
		case IsMarker(e.Path):
			markers++
		default:
			digests++
		}
	}
	if digests > 0 {
		lacks = append(lacks, termsafe.Count(digests, "digest"))
	}
	if keys := lists.Subtract(other.Keys(), p.Keys()...); len(keys) > 0 {
		lacks = append(lacks, termsafe.Count(len(keys), "signing key"))
	}
	for _, pattern := range lists.Subtract(sortedSet(other.Excludes), p.Excludes...) {
		lacks = append(lacks, "the exclusion "+termsafe.Quote(pattern))
	}
	if markers > 0 {
		lacks = append(lacks, termsafe.Count(markers, "local package"))
	}
	if len(lacks) > 0 {
		return errors.New("it lacks " + strings.Join(lacks, ", "))
	}
	return nil
}

// IsPlaceholder reports whether p is the empty policy that the verifier stores under the UUID of each agent
// without a policy.
func (p Policy) IsPlaceholder() bool {
	ruleCount := len(p.Files) + len(p.Excludes) + len(p.Keys()) + len(p.foreign.buffers) + len(p.foreign.ignoredKeyrings)
	return p.foreign.generator == emptyListGenerator && ruleCount == 0 && !p.foreign.hasDeviceMapper
}
