// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/signedboot"
)

// FromDigest returns a State that contains only the selection and the quoted PCR digest. Such a
// State is sufficient if [Policy.Needs] reports that no event log is needed.
func FromDigest(selection attest.Selection, pcrDigest [sha256.Size]byte) *State {
	return &State{
		Bank: selection.Bank, PCRs: slices.Clone(selection.PCRs),
		PCRDigest:        hex.EncodeToString(pcrDigest[:]),
		SecureBoot:       eventlog.SecureBootUnknown,
		SecureBootReason: "no event log",
	}
}

// Observe verifies PCR values and an event log against a quoted digest, and returns the State that
// they prove. The values must be in the order of the selection. log is nil if the host's firmware
// provides no log. pcrDigest is the digest from the quote. It is always a SHA-256, whatever the
// bank, because the TPM uses the hash of the AK's signing scheme (TPM 2.0 Part 3, 18.4).
//
// Observe checks the following, in order, and returns a *[attest.Refusal] with the rule in
// parentheses. It stops after the second check if log is nil.
//
//   - The selection is valid (pcr-selection).
//   - There is one value of the bank's size per PCR, and the values hash to pcrDigest (pcr-digest).
//   - The firmware has measured something, see [State.Unmeasured] (event-log).
//   - The log is well-formed, see [eventlog.Parse] (event-log).
//   - The log replays to the values, see [eventlog.Log.Verify] (event-log).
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
	verified, err := parsed.Verify(selection, values)
	if err != nil {
		return nil, err
	}
	s.addLogFacts(verified)
	s.addSigners(parsed)
	s.KernelUnmeasured = s.lacksKernel(parsed)
	return s, nil
}

// ObserveIgnoringLog is like [Observe], but for a host whose event log was rejected with logErr.
// Use it only if the policy enforces no check that reads the log. Monitored checks that need the
// log then report the detail of logErr in their findings.
func ObserveIgnoringLog(selection attest.Selection, values [][]byte, pcrDigest [sha256.Size]byte, logErr error) (*State, error) {
	s, err := Observe(selection, values, pcrDigest, nil)
	if err != nil {
		return nil, err
	}
	if refusal, ok := errors.AsType[*attest.Refusal](logErr); ok {
		s.SecureBootReason = "event log: " + refusal.Detail
	}
	return s, nil
}

// checkValues checks, in order, that there is one value per selected PCR, that each value has the
// bank's digest size, and that the values hash to want.
func checkValues(selection attest.Selection, values [][]byte, want [sha256.Size]byte) error {
	if len(values) != len(selection.PCRs) {
		return attest.Refuse(attest.RulePCRDigest, "%d values for %d PCRs", len(values), len(selection.PCRs))
	}
	h := sha256.New()
	size := selection.Hash().Size()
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

// addLogFacts copies the Secure Boot configuration and the boot components from a verified log into
// s.
func (s *State) addLogFacts(verified *eventlog.VerifiedLog) {
	s.Log = true
	boot := verified.SecureBoot()
	s.SecureBoot = boot.State
	s.SecureBootReason = boot.Reason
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

// addSigners adds the signers to a state that has Secure Boot on, which implies a verified PCR 7.
func (s *State) addSigners(log *eventlog.Log) {
	if s.SecureBoot != eventlog.SecureBootOn {
		return
	}
	signers, err := signedboot.ReadSigners(log, s.Selection().Hash())
	if err != nil {
		s.SecureBootGap = strings.TrimPrefix(err.Error(), "PCR 7: ")
	}
	s.Signers = signers
}

// lacksKernel reports whether the components end before the kernel. Some versions of GRUB have the
// kernel measured into PCR 4 only if shim verifies it.
func (s *State) lacksKernel(log *eventlog.Log) bool {
	last := s.lastLoaded()
	if last == nil || signedboot.LoadsKernelAfter(log, last.Event) {
		return true
	}
	// Not every GRUB logs its commands.
	name := strings.ToLower(path.Base(last.Name))
	return s.Signers == nil && (strings.HasPrefix(name, "grub") || strings.HasPrefix(name, "shim"))
}
