// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/lazyregexp"
)

// These limits keep a host's log from exhausting the memory of the tenant's host.
const (
	// MaxMissing limits the entries of a [Comparison].
	MaxMissing   = 10_000
	maxNameBytes = 4096 // PATH_MAX
)

// A LogEntry is a line of an IMA log. A host may have invented it, so it must never be added to a policy.
type LogEntry struct {
	Entry
	Template  string // such as ima-ng
	Algorithm string // of the digest; empty with the template ima
	Signature string // in hex; the measured data with the template ima-buf
}

// logLine captures the template, hash algorithm, digest, name, and signature or data of an entry.
var logLine = lazyregexp.New(`^ ?\d+ [0-9a-f]+ (ima|ima-ng|ima-sig|ima-buf) (?:([\w-]+):)?([0-9a-f]+) ([^ ]+)(?: ([0-9a-f]*))?$`)

// ParseLogLine parses a line of an IMA log, without its line break.
func ParseLogLine(line string) (e LogEntry, ok bool) {
	fields := logLine.FindStringSubmatch(line)
	if fields == nil || len(fields[4]) > maxNameBytes {
		return LogEntry{}, false
	}
	return LogEntry{Template: fields[1], Algorithm: fields[2], Digest: fields[3], Path: fields[4], Signature: fields[5]}, true
}

// A Reason says why a policy does not allow an entry. Its values appear in JSON output.
type Reason string

// The reasons for a rejection.
const (
	Malformed      Reason = "malformed"
	OpenForWriting Reason = "open-for-writing" // IMA could not measure the file
	Unlisted       Reason = "unlisted"
	NotSHA256      Reason = "not-sha256"
	Changed        Reason = "changed"
)

// Missing is an entry that a policy does not allow.
type Missing struct {
	Name   string `json:"name"`
	Reason Reason `json:"reason"`
}

// A Comparison is the result of [Compare].
type Comparison struct {
	Entries   int       // number of entries that were compared
	Missing   []Missing // distinct, and in the order of the log
	Truncated bool      // the comparison has stopped at [MaxMissing]
	Warnings  []string  // from [NewMatcher]
}

// Compare lists the entries of an IMA log that a policy does not allow. It fails only if ctx ends, which
// matters because a host can fill its log with signatures that take minutes to verify.
func Compare(ctx context.Context, p Policy, log string) (Comparison, error) {
	m, warnings := NewMatcher(p)
	result := Comparison{Warnings: warnings}
	seen := map[Missing]bool{}
	for line := range strings.SplitSeq(log, "\n") {
		if err := ctx.Err(); err != nil {
			return Comparison{}, err
		}
		if line == "" {
			continue
		}
		if len(result.Missing) == MaxMissing {
			result.Truncated = true
			break
		}
		result.Entries++
		// A malformed line is not shown, because it may contain a digest.
		missing := Missing{Name: fmt.Sprintf("entry %d", result.Entries), Reason: Malformed}
		if e, ok := ParseLogLine(line); ok {
			missing = Missing{Name: e.Path, Reason: m.Rejection(e)}
		}
		if missing.Reason != "" && !seen[missing] {
			missing.Name = strings.Clone(missing.Name) // so that the result does not keep the log in memory
			seen[missing] = true
			result.Missing = append(result.Missing, missing)
		}
	}
	return result, nil
}

// A Matcher applies a policy to the entries of a log, as Keylime's module ima.py does.
type Matcher struct {
	policy   Policy
	keys     []string
	patterns []*regexp.Regexp
	paths    map[string]bool
}

// NewMatcher returns a matcher, and a warning about each rule that it cannot evaluate. Such a rule allows nothing.
func NewMatcher(p Policy) (m Matcher, warnings []string) {
	m = Matcher{policy: p, keys: p.Keys(), paths: make(map[string]bool, len(p.Files))}
	for e := range p.Files {
		m.paths[e.Path] = true
	}
	for _, pattern := range p.Excludes {
		compiled, err := compileExclusion(pattern)
		if err != nil {
			warnings = append(warnings, fmt.Sprintf("omen cannot evaluate the exclusion %q, so the verifier may allow some of the listed entries", pattern))
			continue
		}
		m.patterns = append(m.patterns, compiled)
	}
	if p.foreign.hasDeviceMapper {
		warnings = append(warnings, "omen cannot evaluate device-mapper rules, so the verifier may allow some of the listed entries")
	}
	return m, warnings
}

// Excludes reports whether an exclusion matches a path, as IMA logs it.
func (m Matcher) Excludes(path string) bool {
	return slices.ContainsFunc(m.patterns, func(p *regexp.Regexp) bool { return p.MatchString(path) })
}

// Covers reports whether the policy excludes a path, or has any digest for it.
func (m Matcher) Covers(path string) bool { return m.paths[path] || m.Excludes(path) }

// Rejection returns the reason why the policy does not allow an entry, or "".
func (m Matcher) Rejection(e LogEntry) Reason {
	switch {
	case m.accepts(e), m.Excludes(e.Path):
		return ""
	case strings.Trim(e.Digest, "0") == "":
		return OpenForWriting
	case !m.paths[e.Path]:
		return Unlisted
	case e.Algorithm != "sha256":
		return NotSHA256
	}
	return Changed
}

// accepts reports whether a rule other than an exclusion allows an entry.
func (m Matcher) accepts(e LogEntry) bool {
	switch e.Template {
	case "ima-buf":
		ignored := m.policy.foreign.ignoredKeyrings
		isKeyring := strings.HasPrefix(e.Path, ".")
		return m.policy.foreign.buffers[e.Entry] || slices.Contains(ignored, e.Path) || (isKeyring && slices.Contains(ignored, "*"))
	case "ima-sig":
		return m.policy.Files[e.Entry] || slices.ContainsFunc(m.keys, e.isSignedBy)
	}
	return m.policy.Files[e.Entry]
}
