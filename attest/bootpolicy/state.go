// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"
	"maps"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/util/pcr7"
)

// MaxComponents is the maximum number of components in a State. A machine with more components
// fails the boot-components check.
const MaxComponents = 64

// State describes what a machine booted, as far as its TPM can prove it. The JSON encoding of a
// State is smaller than 32 KiB. All digests are lower-case hex.
type State struct {
	Bank      string   `json:"bank"`             // "sha256" or "sha384"
	PCRs      []int    `json:"pcrs"`             // indices of the quoted PCRs
	Values    []string `json:"values,omitempty"` // one value per quoted PCR; empty if only the digest is known
	PCRDigest string   `json:"pcr_digest"`       // quoted SHA-256 of the PCR values
	Log       bool     `json:"log"`              // whether an event log was verified against Values

	SecureBoot eventlog.SecureBootState `json:"secure_boot"`
	// SecureBootReason explains why SecureBoot is unknown. If Log is false, it explains why there
	// is no log.
	SecureBootReason string `json:"secure_boot_reason,omitempty"`
	// Keys maps PK, KEK, db and dbx to the SHA-256 of their contents. A variable that was not
	// measured is omitted.
	Keys map[string]string `json:"keys,omitempty"`
	// Signers maps the hash of each certificate that has authorized boot code to its informational
	// name. It is nil if Secure Boot is not in effect, or if the state predates this field.
	Signers map[string]string `json:"signers,omitzero"`
	// SecureBootGap explains why the kernel may be unsigned although Secure Boot is on.
	SecureBootGap string `json:"secure_boot_gap,omitempty"`
	// KernelUnmeasured is true if the log indicates that the kernel is not among the components. It is
	// informational.
	KernelUnmeasured bool `json:"kernel_unmeasured,omitempty"`

	Components     []Component `json:"components,omitempty"`
	MoreComponents bool        `json:"more_components,omitempty"` // whether Components was truncated to MaxComponents
}

// Component is code that was measured before the operating system started. See
// [eventlog.Component].
type Component struct {
	PCR    int    `json:"pcr"`
	Event  int    `json:"event"`            // index in the machine's event log
	Digest string `json:"digest"`           // image digest in the State's bank
	Loader bool   `json:"loader,omitempty"` // whether this is a boot loader that was measured into PCR 2
	Name   string `json:"name,omitempty"`
}

// Selection returns the PCR selection that was quoted.
func (s *State) Selection() attest.Selection {
	return attest.Selection{Bank: s.Bank, PCRs: s.PCRs}
}

// ID returns a hex SHA-256 that identifies the measurements in s. Two machines with the same ID
// measured the same things. Informational fields (component names, event indices and reasons) do
// not affect the ID. An operator uses the ID to promote exactly the State that was displayed.
func (s *State) ID() string {
	h := sha256.New()
	hashLine(h, "omen/1/boot-state", s.Bank, s.PCRs, s.PCRDigest, s.Values, s.Log, string(s.SecureBoot), s.MoreComponents)
	for _, name := range slices.Sorted(maps.Keys(s.Keys)) {
		hashLine(h, "key", name, s.Keys[name])
	}
	for _, c := range s.Components {
		hashLine(h, "component", c.PCR, c.Digest)
	}
	return hex.EncodeToString(h.Sum(nil))
}

// hashLine writes fields to h as one line in Go syntax. Strings are quoted and slices are
// delimited, so different field lists never produce the same line.
func hashLine(h hash.Hash, fields ...any) {
	_, _ = fmt.Fprintf(h, "%#v\n", fields) // writing to a hash never fails
}

// sameSelection reports whether s and other cover the same PCRs in the same bank.
func (s *State) sameSelection(other *State) bool {
	return s.Bank == other.Bank && slices.Equal(s.PCRs, other.PCRs)
}

// SameValues reports whether s and other have the same selection and PCR digest. One state may
// still contain more detail than the other.
func (s *State) SameValues(other *State) bool {
	return s.PCRDigest == other.PCRDigest && s.sameSelection(other)
}

// logCovers reports whether the state has an event log that was verified against the quoted value
// of pcr.
func (s *State) logCovers(pcr int) bool {
	return s.Log && eventlog.Explained(pcr) && slices.Contains(s.PCRs, pcr)
}

// keysKnown reports whether Keys holds every key variable that the firmware has measured.
func (s *State) keysKnown() bool {
	return s.secureBootKnown() || s.SecureBootReason == pcr7.NotLogged
}

// secureBootKnown reports whether Secure Boot is known to be on or off. Any unrecognized value
// counts as unknown.
func (s *State) secureBootKnown() bool {
	return s.SecureBoot == eventlog.SecureBootOn || s.SecureBoot == eventlog.SecureBootOff
}

// componentsIn returns the components that were measured into pcr.
func (s *State) componentsIn(pcr int) []Component {
	var found []Component
	for _, c := range s.Components {
		if c.PCR == pcr {
			found = append(found, c)
		}
	}
	return found
}

// lastLoaded returns the last boot loader or kernel that was measured, or nil if there is none.
func (s *State) lastLoaded() *Component {
	// The quote covers only the order within each PCR.
	loaded := s.componentsIn(4)
	if len(loaded) == 0 {
		loaded = slices.DeleteFunc(s.componentsIn(2), func(c Component) bool { return !c.Loader })
	}
	if len(loaded) == 0 {
		return nil
	}
	return &loaded[len(loaded)-1]
}

// samePCR7 reports whether both states are known to have the same value in PCR 7.
func (s *State) samePCR7(other *State) bool {
	i := slices.Index(s.PCRs, 7)
	j := slices.Index(other.PCRs, 7)
	return i >= 0 && i < len(s.Values) && j >= 0 && j < len(other.Values) && s.Values[i] == other.Values[j]
}

// predatesSigners reports whether s was stored by a version that did not read signers.
func (s *State) predatesSigners() bool {
	return s.SecureBoot == eventlog.SecureBootOn && s.Signers == nil && s.SecureBootGap == ""
}
