// SPDX-License-Identifier: Apache-2.0

package report

import (
	"regexp"
	"strings"
)

// The values of [Report.PackageManager].
const (
	Apt   = "apt"
	NoApt = "other"
)

// ProgramsState says how far a host with attest_programs has got towards measuring its programs. It is empty
// if the host lacks that setting, or has not learned of it.
type ProgramsState string

// The possible states of a host with attest_programs.
const (
	ProgramsMeasured       ProgramsState = "measured"         // Omen's IMA policy measures programs
	ProgramsSitePolicy     ProgramsState = "site-policy"      // the site's own IMA policy measures programs, and perhaps other files
	ProgramsSitePolicyIdle ProgramsState = "site-policy-idle" // the site's own IMA policy measures no programs
	ProgramsReboot         ProgramsState = "reboot"           // the next boot loads the IMA policy
	ProgramsRefused        ProgramsState = "refused"          // the kernel has refused the IMA policy
	ProgramsNoIMA          ProgramsState = "no-ima"           // the kernel has no IMA log
	ProgramsNoApt          ProgramsState = "no-apt"           // the host has no apt, and gets no files
	ProgramsFailed         ProgramsState = "failed"           // a file cannot be written or read; the alarm "setup" has the reason
)

// invalid accepts the states of a newer omen-agent.
func (s ProgramsState) invalid() bool { return !observedPattern.MatchString(string(s)) }

// IMAGap says which programs a host's IMA policy does not measure.
type IMAGap struct {
	Kind IMAGapKind `json:"kind"`
	Rule string     `json:"rule,omitempty"` // that exempts them; empty if the policy just has no rule for them
	File string     `json:"file,omitempty"` // that has the policy
}

// IMAGapKind is the most serious kind of programs that an IMA policy does not measure.
type IMAGapKind string

// The possible values of [IMAGapKind].
const (
	GapNone    IMAGapKind = "none"
	GapOverlay IMAGapKind = "overlay" // those of containers
	GapTmpfs   IMAGapKind = "tmpfs"   // those that any user can create
	GapUnknown IMAGapKind = "unknown" // omen-agent cannot find the policy
)

const maxRuleLength = 200

var rulePattern = regexp.MustCompile(`^[ -~]{0,200}$`)

// NewIMAGap returns a gap whose rule fits a report.
func NewIMAGap(kind IMAGapKind, rule string) IMAGap {
	rule = strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, rule)
	return IMAGap{Kind: kind, Rule: rule[:min(len(rule), maxRuleLength)]}
}

// invalid accepts the kinds of a newer omen-agent.
func (g IMAGap) invalid() bool {
	return !observedPattern.MatchString(string(g.Kind)) || !rulePattern.MatchString(g.Rule) || !rulePattern.MatchString(g.File)
}
