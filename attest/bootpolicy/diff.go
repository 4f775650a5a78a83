// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"fmt"
	"strings"

	"funlab.casa/omen/internal/signedboot"
	"funlab.casa/omen/internal/util/termsafe"
)

// explainDigestMismatch adds findings that explain why no active baseline contains the PCR digest.
// If an expired entry contains the digest, the findings name that entry. Otherwise they name the
// PCRs that differ from the closest active entry.
func (ev *evaluator) explainDigestMismatch(result *checkResult) {
	if cause := ev.state.Unmeasured(); cause != "" {
		result.addFinding(Finding{Text: cause})
	}
	text := "PCR digest " + shortDigest(ev.state.PCRDigest) + " is not in any current baseline"
	for _, e := range ev.allowed.expired {
		if e.State.SameValues(ev.state) {
			result.addFinding(Finding{Text: fmt.Sprintf("%s; %s contained it until %s", text, e, termsafe.Time(e.Expires))})
			return
		}
	}
	entry, changed := ev.nearestEntry()
	if entry == nil {
		result.addFinding(Finding{Text: text})
		return
	}
	result.addFinding(Finding{Text: fmt.Sprintf("%s; the closest is %s, which differs in %s", text, entry, formatPCRs(changed))})
	for _, pcr := range changed {
		result.addFinding(describePCRChange(pcr, ev.state, &entry.State))
	}
}

// nearestEntry returns the active entry that differs from the evaluated state in the fewest PCRs,
// along with those PCRs. It considers only entries with the same PCR selection, and returns nil if
// no entry is comparable.
func (ev *evaluator) nearestEntry() (nearest *Entry, changed []int) {
	for _, e := range ev.allowed.entries {
		differing, ok := ev.state.differingPCRs(&e.State)
		if ok && (nearest == nil || len(differing) < len(changed)) {
			nearest = e
			changed = differing
		}
	}
	return nearest, changed
}

// differingPCRs returns the PCRs whose values differ between s and other. ok is false unless both
// states have the same selection and known values.
func (s *State) differingPCRs(other *State) (pcrs []int, ok bool) {
	n := len(s.Values)
	if n == 0 || n != len(other.Values) || n != len(s.PCRs) || !other.sameSelection(s) {
		return nil, false
	}
	for i, pcr := range s.PCRs {
		if s.Values[i] != other.Values[i] {
			pcrs = append(pcrs, pcr)
		}
	}
	return pcrs, true
}

// Move describes how one PCR changed between two boots of a machine.
type Move struct {
	PCR       int    `json:"pcr"`
	Component string `json:"component,omitempty"` // informational name of the changed component
	Text      string `json:"text"`                // description for the operator
}

// Moves describes the PCRs that changed between two boots of a machine. The result is empty if the
// two states cannot be compared.
func Moves(current, previous *State) []Move {
	switch {
	case previous == nil:
		return nil
	case current.QuotesNothing():
		return movesForEmptyQuote(previous)
	}
	pcrs, _ := current.differingPCRs(previous)
	moves := make([]Move, len(pcrs))
	for i, pcr := range pcrs {
		finding := describePCRChange(pcr, current, previous)
		moves[i] = Move{PCR: pcr, Component: finding.Component, Text: finding.Text}
	}
	return moves
}

// movesForEmptyQuote reports every PCR in previous as changed. It handles a current quote that covers no
// PCR, which means that the machine is hiding its PCRs or no longer has the bank.
func movesForEmptyQuote(previous *State) []Move {
	moves := make([]Move, len(previous.PCRs))
	for i, pcr := range previous.PCRs {
		moves[i] = Move{PCR: pcr, Text: fmt.Sprintf("PCR %d: was not quoted", pcr)}
	}
	return moves
}

func formatPCRs(pcrs []int) string {
	numbers := make([]string, len(pcrs))
	for i, pcr := range pcrs {
		numbers[i] = fmt.Sprint(pcr)
	}
	if len(numbers) == 1 {
		return "PCR " + numbers[0]
	}
	return "PCRs " + strings.Join(numbers, ", ")
}

// describePCRChange returns a finding for a PCR that has changed, with as much detail as the two
// event logs provide.
func describePCRChange(pcr int, current, previous *State) Finding {
	finding := Finding{PCR: new(pcr), Text: fmt.Sprintf("PCR %d: moved", pcr)}
	switch {
	case !current.logCovers(pcr) || !previous.logCovers(pcr):
		return finding
	case pcr == 2 || pcr == 4:
		return describeComponentChange(finding, current.componentsIn(pcr), previous.componentsIn(pcr))
	case pcr == 7:
		if changes := describeSecureBootChanges(current, previous); len(changes) > 0 {
			finding.Text += ": " + strings.Join(changes, ", ")
		}
	}
	return finding
}

// describeComponentChange refines finding by naming the first component that differs between
// current and previous.
func describeComponentChange(finding Finding, current, previous []Component) Finding {
	commonPrefixLen := 0
	for commonPrefixLen < min(len(current), len(previous)) && current[commonPrefixLen].Digest == previous[commonPrefixLen].Digest {
		commonPrefixLen++
	}
	switch {
	case commonPrefixLen < len(current) && commonPrefixLen < len(previous):
		return current[commonPrefixLen].newFinding("digest " + shortDigest(current[commonPrefixLen].Digest) + ", was " + previous[commonPrefixLen].label())
	case commonPrefixLen < len(current):
		return current[commonPrefixLen].newFinding("digest " + shortDigest(current[commonPrefixLen].Digest) + " is new")
	case commonPrefixLen < len(previous):
		finding.Text += ": " + previous[commonPrefixLen].label() + " is missing"
	default:
		finding.Text += ", with the same components"
	}
	return finding
}

func (c Component) label() string {
	if c.Name == "" {
		return shortDigest(c.Digest)
	}
	return c.Name + " " + shortDigest(c.Digest)
}

func describeSecureBootChanges(current, previous *State) (changes []string) {
	if current.SecureBoot != previous.SecureBoot {
		changes = append(changes, fmt.Sprintf("Secure Boot is %s, was %s", current.SecureBoot, previous.SecureBoot))
	}
	for _, name := range keyVariableNames {
		if current.keysKnown() && previous.keysKnown() && current.Keys[name] != previous.Keys[name] {
			changes = append(changes, name+" differs")
		}
	}
	if current.SecureBootGap != "" && current.SecureBootGap != previous.SecureBootGap {
		changes = append(changes, current.SecureBootGap)
	}
	prefix := "new signer "
	if previous.predatesSigners() {
		prefix = "possibly new signer "
	}
	signers := signedboot.Signers(current.Signers)
	for _, id := range signers.Except(signedboot.Signers(previous.Signers).IDs()) {
		changes = append(changes, prefix+signers.Label(id))
	}
	return changes
}
