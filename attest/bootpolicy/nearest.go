// SPDX-License-Identifier: Apache-2.0

package bootpolicy

import (
	"fmt"
	"strings"
	"time"
)

// explainDigestMismatch finds what moved when the PCR digest is in no live baseline: an
// entry that had it and expired, or the PCRs that differ from the nearest entry.
func (ev *evaluator) explainDigestMismatch(result *checkResult) {
	if cause := ev.state.Unmeasured(); cause != "" {
		result.addFinding(Finding{Text: cause})
	}
	text := "PCR digest " + shortDigest(ev.state.PCRDigest) + " is not in any current baseline"
	for _, e := range ev.allowed.expired {
		if e.State.SameValues(ev.state) {
			result.addFinding(Finding{Text: fmt.Sprintf("%s; %s contained it until %s", text, e, e.Expires.UTC().Format(time.RFC3339))})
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

// nearestEntry is the live entry of the same selection with the fewest other values.
func (ev *evaluator) nearestEntry() (nearest *Entry, changed []int) {
	for _, e := range ev.allowed.entries {
		differing, ok := ev.state.differingPCRs(&e.State)
		if ok && (nearest == nil || len(differing) < len(changed)) {
			nearest, changed = e, differing
		}
	}
	return nearest, changed
}

// differingPCRs are the PCRs in which two states differ, where the values of both are known.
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

// Move is what one PCR has moved by between two boots of a machine.
type Move struct {
	PCR       int    `json:"pcr"`
	Component string `json:"component,omitempty"` // its name, a remark
	Text      string `json:"text"`                // for an operator
}

// Moves say what differs between two boots of a machine; nothing where that is not known.
func Moves(current, previous *State) []Move {
	switch {
	case previous == nil:
		return nil
	case current.QuotesNothing():
		return unquotedMoves(previous)
	}
	pcrs, _ := current.differingPCRs(previous)
	moves := make([]Move, len(pcrs))
	for i, pcr := range pcrs {
		finding := describePCRChange(pcr, current, previous)
		moves[i] = Move{PCR: pcr, Component: finding.Component, Text: finding.Text}
	}
	return moves
}

// unquotedMoves are the PCRs that a machine quoted before, and hides now or does not have any more.
func unquotedMoves(previous *State) []Move {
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

// describePCRChange says what moved in one PCR, as far as both logs tell.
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

// describeComponentChange names the first component that differs.
func describeComponentChange(finding Finding, current, previous []Component) Finding {
	common := 0
	for common < min(len(current), len(previous)) && current[common].Digest == previous[common].Digest {
		common++
	}
	switch {
	case common < len(current) && common < len(previous):
		return current[common].newFinding("digest " + shortDigest(current[common].Digest) + ", was " + previous[common].label())
	case common < len(current):
		return current[common].newFinding("digest " + shortDigest(current[common].Digest) + " is new")
	case common < len(previous):
		finding.Text += ": " + previous[common].label() + " is missing"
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
	for _, name := range keyNames {
		if current.Keys[name] != previous.Keys[name] {
			changes = append(changes, name+" differs")
		}
	}
	return changes
}
