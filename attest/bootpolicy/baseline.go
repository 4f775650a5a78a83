// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest/eventlog"
)

// These limits ensure that a Baseline fits into one OpenBao storage entry.
const (
	MaxEntries = 24
	MaxListed  = 512 // maximum length of each list of digests
)

// keyVariableNames lists the UEFI variables that the "secure-boot-keys" check compares, in the order of the
// UEFI specification.
var keyVariableNames = []string{eventlog.PK, eventlog.KEK, eventlog.DB, eventlog.DBX}

// Entry is a [State] that an operator has accepted.
type Entry struct {
	State   State     `json:"state"`
	From    string    `json:"from,omitempty"` // host from which the state was captured
	Added   time.Time `json:"added,omitzero"`
	Expires time.Time `json:"expires,omitzero"` // zero if the entry never expires
}

func (e *Entry) isActive(now time.Time) bool { return e.Expires.IsZero() || now.Before(e.Expires) }

// String describes the entry for use in messages to the operator.
func (e *Entry) String() string {
	if e.From == "" {
		return "the entry " + shortDigest(e.State.ID())
	}
	return "the entry from " + e.From
}

// Baseline is a set of accepted boot states and of individually accepted digests. A match with any
// of them is sufficient. All digests are lower-case hex.
type Baseline struct {
	Entries []Entry `json:"entries,omitempty"`

	PCRDigests []string            `json:"pcr_digests,omitempty"` // SHA-256 of the role's PCR values
	Keys       map[string][]string `json:"keys,omitempty"`        // SHA-256 of the contents of PK, KEK, db and dbx
	Components []string            `json:"components,omitempty"`  // image digests in the role's bank
}

// Check validates a baseline that an operator wrote, so that values that could never match are
// reported early. It checks the number of entries, then the lists of PCR digests, components and
// keys. Variable names must be known, and digests must be lower-case hex of the right length.
func (b *Baseline) Check() error {
	if len(b.Entries) > MaxEntries {
		return fmt.Errorf("too many entries: %d, at most %d", len(b.Entries), MaxEntries)
	}
	if err := checkList("pcr_digests", b.PCRDigests, 32); err != nil {
		return err
	}
	if err := checkList("components", b.Components, 32, 48); err != nil {
		return err
	}
	for name, list := range b.Keys {
		if !slices.Contains(keyVariableNames, name) {
			return fmt.Errorf("unknown Secure Boot variable: must be PK, KEK, db or dbx, not %q", name)
		}
		if err := checkList(name, list, 32); err != nil {
			return err
		}
	}
	return nil
}

func checkList(name string, list []string, sizes ...int) error {
	if len(list) > MaxListed {
		return fmt.Errorf("%s: too many items: %d, at most %d", name, len(list), MaxListed)
	}
	for _, item := range list {
		raw, err := hex.DecodeString(item)
		if err != nil || item != strings.ToLower(item) || !slices.Contains(sizes, len(raw)) {
			return fmt.Errorf("%s: %q is not a digest of %v bytes in lower-case hex", name, item, sizes)
		}
	}
	return nil
}

// shortDigest abbreviates a digest for use in messages.
func shortDigest(digest string) string {
	if len(digest) <= 12 {
		return digest
	}
	return digest[:12] + "…"
}
