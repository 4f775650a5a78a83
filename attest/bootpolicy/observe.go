// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
)

// FromDigest is the State of which nothing but the quoted digest is known. It is
// enough for a policy that [Policy.Needs] no log.
func FromDigest(selection attest.Selection, pcrDigest [sha256.Size]byte) *State {
	return &State{
		Bank: selection.Bank, PCRs: slices.Clone(selection.PCRs),
		PCRDigest:        hex.EncodeToString(pcrDigest[:]),
		SecureBoot:       eventlog.SecureBootUnknown,
		SecureBootReason: "no event log",
	}
}

// Observe makes a State of the values that a quote selected, in the selection's
// order, and of the event log; a nil log is that of a host whose firmware gives
// none. pcrDigest is the quote's: SHA-256, the hash of the AK's scheme, over the
// values, whatever their bank (TPM 2.0 Part 3, 18.4).
//
// The errors are *[attest.Refusal]: pcr-selection for a selection that is none,
// pcr-digest for values that are not the quoted ones, event-log for a log that
// is malformed or does not explain them.
func Observe(selection attest.Selection, values [][]byte, pcrDigest [sha256.Size]byte, log []byte) (*State, error) {
	if err := selection.Check(); err != nil {
		return nil, err
	}
	if err := checkValues(selection, values, pcrDigest); err != nil {
		return nil, err
	}
	s := FromDigest(selection, pcrDigest)
	for _, v := range values {
		s.Values = append(s.Values, hex.EncodeToString(v))
	}
	if log == nil {
		return s, nil
	}
	if reason := s.Unmeasured(); reason != "" {
		return nil, attest.Refuse(attest.RuleEventLog, "%s", reason)
	}
	parsed, err := eventlog.Parse(log, selection.Bank)
	if err != nil {
		return nil, err
	}
	verified, err := parsed.Against(selection, values)
	if err != nil {
		return nil, err
	}
	s.addLogFacts(verified)
	return s, nil
}

// Unexplained is Observe for a policy that enforces nothing which a log would tell: the
// log counts for nothing, and every check that wants it says why.
func Unexplained(selection attest.Selection, values [][]byte, pcrDigest [sha256.Size]byte, logErr error) (*State, error) {
	s, err := Observe(selection, values, pcrDigest, nil)
	if err != nil {
		return nil, err
	}
	var refusal *attest.Refusal
	if errors.As(logErr, &refusal) {
		s.SecureBootReason = "event log: " + refusal.Detail
	}
	return s, nil
}

func checkValues(selection attest.Selection, values [][]byte, want [sha256.Size]byte) error {
	if len(values) != len(selection.PCRs) {
		return attest.Refuse(attest.RulePCRDigest, "%d values for %d PCRs", len(values), len(selection.PCRs))
	}
	h, size := sha256.New(), selection.Hash().Size()
	for i, v := range values {
		if len(v) != size {
			return attest.Refuse(attest.RulePCRDigest, "PCR %d: value has %d bytes", selection.PCRs[i], len(v))
		}
		h.Write(v)
	}
	if [sha256.Size]byte(h.Sum(nil)) != want {
		return attest.Refuse(attest.RulePCRDigest, "PCR values do not match the quoted digest")
	}
	return nil
}

// addLogFacts adds what the log proves.
func (s *State) addLogFacts(verified *eventlog.Proven) {
	s.Log = true
	boot := verified.SecureBoot()
	s.SecureBoot, s.SecureBootReason = boot.State, boot.Reason
	if len(boot.Keys) > 0 {
		s.Keys = make(map[string]string, len(boot.Keys))
	}
	for name, sum := range boot.Keys {
		s.Keys[name] = hex.EncodeToString(sum[:])
	}
	components, more := verified.Components(MaxComponents)
	s.MoreComponents = more
	for _, c := range components {
		s.Components = append(s.Components, Component{
			PCR: c.PCR, Event: c.Event, Digest: hex.EncodeToString(c.Digest), Loader: c.Loader, Name: c.Name,
		})
	}
}
