// SPDX-License-Identifier: Apache-2.0

package report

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
