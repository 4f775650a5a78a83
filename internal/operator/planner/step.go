// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"fmt"
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
)

// A Phase says when a step runs. The constants are in the order of execution.
type Phase int

// The early phases run for all hosts before omen contacts any host, and omen never undoes them. Each host
// then goes through the other phases, and stops at its first failure.
const (
	// Release takes away the names that move to another host. If it fails, no host gains anything.
	Release Phase = iota + 1
	// Withdraw ends everything else that a host loses, and sets the conditions for its logins. Its steps
	// must not depend on each other, because a failed step does not stop the others.
	Withdraw
	// Migrate updates what an earlier release has stored. It is the last early phase.
	Migrate

	// Prepare upgrades omen-agent, checks that the machine is the right host, and records its login key.
	Prepare
	// Grant writes the PKI roles, the policy and the host's record.
	Grant
	// Deliver makes the host join, renew or report.
	Deliver
	// Confirm records that the join is complete.
	Confirm
	// Retire removes the old route to something that the host keeps, now that the new route works.
	Retire
	// Attest writes the Keylime settings that need the host's record or its new configuration.
	Attest
)

// IsEarly reports whether the phase runs before omen contacts any host.
func (p Phase) IsEarly() bool { return p < Prepare }

// FollowsJoin reports whether the phase's requests would be harmful before the host has joined.
func (p Phase) FollowsJoin() bool { return p == Confirm || p == Retire }

// An Action is work that needs the host. Package rollout implements each action.
type Action int

// Values of [Action].
const (
	NoAction        Action = iota
	PrepareMachine         // check the fleet, install [HostDiff.Upgrade], and check the TPM
	RecordLoginKey         // make the host create its login key, and then require that key
	Join                   // run the join command, which also renews [HostDiff.Renewals]
	Renew                  // renew [HostDiff.Renewals]
	Report                 // make the host log in and report
	ActivateBoot           // enforce the boot policy, for which OpenBao needed a login
	CheckSuccessors        // fail unless the services of [HostDiff.Successors] work
	GuardPackage           // install no package until [HostDiff.RuntimePolicies] allow it
	AllowChecksums         // add [Step.Checksums] to the additions of a host with attest_programs
)

// A Step is one change to a host. It has either requests or an action. A step with neither only announces
// what the operator or a later apply has to do.
type Step struct {
	Phase    Phase
	Requests []openbao.Change // sent in order, until one fails
	Action   Action

	// Sentence names the step in the report after a failure, in the imperative. It is empty only for checks
	// and for omen's own markers.
	Sentence string
	// Effects states what holds once a step of an early phase has run.
	Effects []string
	// IfNotDone states what else it means for the fleet if the step fails or is skipped. It is rarely set.
	IfNotDone string
	// Resets is true if the requests clear any Keylime violation that the host has by then.
	Resets bool
	// Checksums is set for the action AllowChecksums.
	Checksums []SavedChecksums

	lines []line // what the plan prints
}

// A topic decides where the plan prints a line, and under which JSON key.
type topic int

const (
	aboutAddedNames topic = iota
	aboutRemovedNames
	aboutAccess    // the TPM, PKI roles and secrets
	aboutSettings  // the configuration on the host
	aboutRecords   // the policy, the host's record and its Keylime settings
	aboutSanctions // quarantine and restriction
	aboutServices
)

type line struct {
	topic topic
	text  string
	names CertificateNames // instead of text, for the topics about names
}

// announce adds a line about the step to the plan.
func (s *Step) announce(t topic, format string, args ...any) {
	s.lines = append(s.lines, line{topic: t, text: fmt.Sprintf(format, args...)})
}

func (s *Step) announceNames(t topic, certificate string, names []string) {
	if len(names) > 0 {
		s.lines = append(s.lines, line{topic: t, names: CertificateNames{certificate, names}})
	}
}

// HasWork reports whether the step has a request or an action.
func (s *Step) HasWork() bool { return len(s.Requests) > 0 || s.Action != NoAction }

// Steps is a list of steps. The steps of one phase run in the order of the list.
type Steps []*Step

// Ordered returns the steps that have work, in the order of execution.
func (steps Steps) Ordered() Steps {
	ordered := lists.Filter(steps, (*Step).HasWork)
	slices.SortStableFunc(ordered, func(a, b *Step) int { return cmp.Compare(a.Phase, b.Phase) })
	return ordered
}

// In returns the steps of one phase that have work.
func (steps Steps) In(phase Phase) Steps {
	return lists.Filter(steps, func(s *Step) bool { return s.Phase == phase && s.HasWork() })
}

// Has reports whether one of the steps runs the action.
func (steps Steps) Has(action Action) bool {
	return slices.ContainsFunc(steps, func(s *Step) bool { return s.Action == action })
}

// Requests returns the requests of all steps.
func (steps Steps) Requests() (requests []openbao.Change) {
	for _, s := range steps {
		requests = append(requests, s.Requests...)
	}
	return requests
}

func (steps Steps) linesAbout(t topic) (lines []line) {
	for _, s := range steps {
		lines = append(lines, lists.Filter(s.lines, func(l line) bool { return l.topic == t })...)
	}
	return lines
}

func (steps Steps) texts(topics ...topic) (texts []string) {
	for _, t := range topics {
		for _, l := range steps.linesAbout(t) {
			texts = append(texts, l.text)
		}
	}
	return texts
}

func (steps Steps) names(t topic) (names []CertificateNames) {
	for _, l := range steps.linesAbout(t) {
		names = append(names, l.names)
	}
	return names
}
