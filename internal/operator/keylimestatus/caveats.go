// SPDX-License-Identifier: Apache-2.0

package keylimestatus

import (
	"fmt"
	"slices"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
)

// A Caveat qualifies the statement that the verifier applies a host's own policy. The host's updates go on.
type Caveat struct {
	// Checks is what the caveat leaves of the checks. [ProgramsNotChecked] is a problem, and any other value a note.
	Checks ProgramChecks `json:"program_checks"`
	Detail string        `json:"detail"`
	Hint   string        `json:"remedy,omitempty"`
}

const (
	seeIMAPolicyHint = `See "Use your own IMA policy" in /usr/share/doc/omen/docs/reference/runtime-policies.md.`
	seeExclusionHint = `See "Remove an exclusion or a digest" in /usr/share/doc/omen/docs/reference/runtime-policies.md.`
)

// checks returns what the caveats leave of the checks. p may be nil.
func (p *Programs) checks() ProgramChecks {
	for _, checks := range []ProgramChecks{ProgramsNotChecked, ProgramsUnknown} {
		if p != nil && slices.ContainsFunc(p.Caveats, func(c Caveat) bool { return c.Checks == checks }) {
			return checks
		}
	}
	return ProgramsChecked
}

func (p *Programs) addCaveat(checks ProgramChecks, hint, format string, args ...any) {
	p.Caveats = append(p.Caveats, Caveat{Checks: checks, Detail: fmt.Sprintf(format, args...), Hint: hint})
}

// explainIMAGap describes the programs that the host's kernel does not measure. r may be nil.
func (p *Programs) explainIMAGap(r *report.Report) {
	if r == nil {
		return
	}
	gap := r.IMAGap
	cause := fmt.Sprintf("the host's own IMA policy has the rule %q in %q", gap.Rule, gap.File)
	if gap.Rule == "" {
		cause = fmt.Sprintf("no rule of the host's own IMA policy in %q measures them for all users", gap.File)
	}
	switch gap.Kind {
	case report.GapNone:
	case report.GapTmpfs:
		p.addCaveat(ProgramsNotChecked, "That policy must measure programs in tmpfs, and a change needs a reboot. "+seeIMAPolicyHint,
			"programs in tmpfs, such as /dev/shm and often /tmp, are not checked, because %s", cause)
	case report.GapOverlay:
		p.addCaveat(ProgramsChecked, seeIMAPolicyHint, "programs in containers and other overlays are not checked, because %s", cause)
	case "":
		if r.Programs == report.ProgramsSitePolicy {
			p.addCaveat(ProgramsUnknown, oldAgentHint, "the host has its own IMA policy, and its omen-agent is too old to tell which programs that policy exempts")
		}
	default:
		p.addCaveat(ProgramsUnknown, seeIMAPolicyHint, "omen-agent cannot find the rules of the host's own IMA policy, and so cannot tell which programs it exempts")
	}
}

// explainExclusion describes an exclusion of the additions under which users may run any program.
func (p *Programs) explainExclusion(e keylimestate.PublicExclusion) {
	switch {
	case e.Prefix != "":
		p.addCaveat(ProgramsNotChecked, "No exclusion may match where every user can create programs. "+seeExclusionHint,
			"programs whose names start with %q are not checked, because the policy %q has the exclusion %q", e.Prefix, p.Additions, e.Pattern)
	case e.Pattern != "":
		p.addCaveat(ProgramsUnknown, seeExclusionHint, "Omen cannot evaluate the exclusion %q of the policy %q, and so cannot tell which programs it exempts", e.Pattern, p.Additions)
	}
}

// explainUserJobs names the programs that will be violations when a user's crontab runs them.
func (p *Programs) explainUserJobs(paths []string) {
	if len(paths) > 0 {
		p.addCaveat(ProgramsChecked, "Running them is a violation. "+seeStraysHint,
			"the host claims that its users' crontabs run files that no signed package and no addition has%s", listSuffix(quoteEach(paths), ", ", len(paths)))
	}
}
