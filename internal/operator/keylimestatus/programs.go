// SPDX-License-Identifier: Apache-2.0

package keylimestatus

import (
	"cmp"
	"fmt"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
)

// ProgramChecks says whether the verifier checks the programs that a host runs.
type ProgramChecks string

// The possible values of [ProgramChecks].
const (
	ProgramsChecked    ProgramChecks = "checked"
	ProgramsNotChecked ProgramChecks = "not-checked"
	ProgramsUnknown    ProgramChecks = "unknown"
)

// ProgramChecks covers named policies as well as attest_programs. a is nil for a host without Keylime.
func (a *Attestation) ProgramChecks() ProgramChecks {
	switch {
	case a == nil:
		return ProgramsNotChecked
	case a.State == keylimestate.Unknown:
		return ProgramsUnknown
	case !a.appliesRuntimePolicy():
		return ProgramsNotChecked
	case a.isLogUnreadable && a.Programs.checks() == ProgramsChecked:
		return ProgramsUnknown
	}
	return a.Programs.checks()
}

func (a *Attestation) appliesRuntimePolicy() bool {
	return a.State == keylimestate.Attested && a.Checks == keylimestate.ChecksPrograms
}

// Programs describes the progress of a host with attest_programs.
type Programs struct {
	Stage     keylimestate.Stage `json:"stage"`
	Additions string             `json:"additions"` // name of the policy with the operator's additions

	Detail  string `json:"detail,omitempty"` // empty once the programs are checked, unless the policy cannot be updated
	Hint    string `json:"remedy,omitempty"`
	Command string `json:"command,omitempty"`
	OnHost  bool   `json:"-"` // whether Command must run on the host itself
	// Waiting is set if the next step needs no operator.
	Waiting bool `json:"waiting,omitempty"`

	Paths []string `json:"paths,omitempty"` // the first files that the policy lacks

	Caveats []Caveat `json:"caveats,omitempty"`
}

// ExplainPrograms sets a.Programs if the host has attest_programs and its state is known. a comes from
// [Attestations.ForHost], and r is the host's last report. Either may be nil.
func (index *Attestations) ExplainPrograms(a *Attestation, host string, r *report.Report) {
	record := index.Record(host)
	if a == nil || !record.WantsPrograms() {
		return
	}
	if index.Poll != nil && !index.Poll.IsCurrent() { // the answer may be out of date, and the outage is a problem itself
		return
	}
	answer := keylimestate.Programs{Stage: keylimestate.StageNoList}
	if record.Programs != nil {
		answer = *record.Programs
	}
	if answer.Downloads == keylimestate.DownloadsRunning { // a part of every update; the host's hook raises an alarm if it takes too long
		answer.Detail = ""
	}
	p := &Programs{Stage: answer.Stage, Additions: record.Settings.Additions()}
	a.Programs = p
	p.explainIMAGap(r)
	p.explainExclusion(answer.PublicExclusion)
	p.explainUserJobs(answer.UserJobs)
	next := stepFinder{answer: answer, listDigest: record.ListDigest, report: r, additions: p.Additions}.find(a)
	p.Detail = next.detail
	p.Hint = next.hint
	p.Command = next.commandOnHost
	p.OnHost = next.commandOnHost != ""
	p.Waiting = next.isWaiting
	p.Paths = next.paths
}

// SettingsSuffix says in parentheses what the Keylime agent is checked against with the given settings.
func SettingsSuffix(r keylimestate.Record, settings keylimestate.Settings) string {
	if settings.Programs {
		return fmt.Sprintf(" (programs from signed packages and from policy %q)", settings.Additions())
	}
	return PolicySuffix(cmp.Or(KeptRuntimePolicy(r, settings), settings.Policy))
}

// operatorPolicy returns the name of the host's runtime policy that an operator may change, or "".
func (e attestationExplainer) operatorPolicy() string {
	switch {
	case !keylimestate.IsHostPolicy(e.Status.Policy):
		return e.Status.Policy
	case e.Settings != nil:
		return e.Settings.Additions()
	}
	return keylimestate.LocalPolicy
}
