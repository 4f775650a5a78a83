// SPDX-License-Identifier: Apache-2.0

package keylimestatus

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/termsafe"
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

const (
	notCheckedPrefix = "programs are not checked: "
	notUpdatedPrefix = "the host's policy does not follow its packages: "
	resolvingDetail  = "the tenant's host is downloading and checking the host's packages"
	oldAgentDetail   = "the host's omen-agent is too old"

	oldAgentHint      = "Upgrade omen-agent on the host."
	tenantJournalHint = "On the tenant's host, the journals of omen-agent.service and omen-agent-packages.service have the details."
	seeProgramsHint   = `See "Check a host's programs" in /usr/share/doc/omen/docs/keylime.md.`
	seeTurnOnHint     = `See "Turn on attest_programs" in /usr/share/doc/omen/docs/keylime.md.`
	seeStraysHint     = `See "Allow programs that are in no package" in /usr/share/doc/omen/docs/keylime.md.`
	seeSourcesHint    = `See "Add package sources" in /usr/share/doc/omen/docs/keylime.md.`
)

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
	if answer.Stage == keylimestate.StageChecked {
		p.explainChecked(a, answer, r)
		return
	}
	p.explainNextStep(answer, record.ListDigest, r)
	switch {
	case !a.appliesRuntimePolicy():
		p.Detail = notCheckedPrefix + p.Detail
	case answer.IsAssigned():
		p.Detail = notUpdatedPrefix + p.Detail
	default:
		p.Detail = "programs are still checked against the host's earlier policy: " + p.Detail
	}
}

func (p *Programs) explainNextStep(answer keylimestate.Programs, listDigest string, r *report.Report) {
	if p.explainHost(r, answer.Stage) {
		return
	}
	switch {
	case listDigest == "":
		p.explainMissingList(r)
	case answer.List != listDigest && answer.Stage != keylimestate.StageBlocked: // the stage is about an earlier list
		p.wait(withCause(resolvingDetail, answer.Detail))
	default:
		p.explainStage(answer, r)
	}
}

func (p *Programs) explainChecked(a *Attestation, answer keylimestate.Programs, r *report.Report) {
	switch {
	case a.State == keylimestate.Attested && a.Detail == "" && !keylimestate.IsHostPolicy(a.Policy):
		p.wait(notCheckedPrefix + "the verifier does not apply the host's own policy yet")
	case r != nil && r.PackageManager == "": // a downgrade has removed the hooks
		p.ask(notUpdatedPrefix+oldAgentDetail, oldAgentHint)
	case answer.Detail != "" && len(answer.Refused) > 0:
		p.ask(notUpdatedPrefix+answer.Detail, p.unresolvedHint()+"\n"+tenantJournalHint)
	case answer.Detail != "":
		p.ask(notUpdatedPrefix+answer.Detail, tenantJournalHint)
	}
}

// explainHost describes an obstacle that only the host knows, and reports whether there is one. The report may be
// older than the answer, so it never replaces a stage that follows the host's reboot.
func (p *Programs) explainHost(r *report.Report, stage keylimestate.Stage) bool {
	isEarly := stage == keylimestate.StageNoList || stage == keylimestate.StageResolving || stage == keylimestate.StageReboot
	if r == nil || !isEarly {
		return false
	}
	switch {
	case r.PackageManager == "":
		p.ask(oldAgentDetail, oldAgentHint)
	case r.PackageManager != report.Apt:
		p.ask("the host does not use apt", "Set attest_programs = false for the host in the fleet file.")
	case r.Programs == report.ProgramsReboot:
		p.askForReboot()
	case r.Programs == report.ProgramsNoIMA:
		p.askOnHost("the host's kernel has no IMA log", "The host needs a kernel with IMA. "+seeProgramsHint, runline.AgentDoctor())
	case r.Programs == report.ProgramsRefused:
		p.askOnHost("the host's kernel has refused the IMA policy",
			`With Secure Boot, the kernel may need a signature. See "Sign the IMA policy" in /usr/share/doc/omen/docs/reference/runtime-policies.md.`, runline.AgentDoctor())
	case r.Programs == report.ProgramsSitePolicyIdle:
		p.askOnHost("the host's own IMA policy measures no programs, and Omen does not replace it",
			"Make that policy measure programs, or remove it. Then reboot the host. "+seeProgramsHint, runline.AgentDoctor())
	case r.Programs == report.ProgramsFailed:
		p.askOnHost("omen-agent cannot install the IMA files or the hooks", "", runline.AgentStatus())
	default:
		return false
	}
	return true
}

func (p *Programs) explainMissingList(r *report.Report) {
	if r == nil || r.Programs == "" {
		p.askOnHost("the host has not picked up attest_programs yet", "omen-agent.service does that at its next check-in. This command does it now.", runline.AgentReport())
	} else {
		p.askOnHost("the host has not sent its package list yet", "omen-agent.service sends the list within minutes, unless apt is running.", runline.AgentStatus())
	}
	p.Waiting = true
}

func (p *Programs) explainStage(answer keylimestate.Programs, r *report.Report) {
	switch answer.Stage {
	case keylimestate.StageUnresolved:
		p.ask(describeRefusals(answer), p.unresolvedHint())
		if slices.ContainsFunc(answer.Refused, func(r keylimestate.Refusal) bool { return r.Name == "omen-agent" }) {
			p.Hint += "\nTo allow omen-agent's own package, name the host in \"omen apply --package FILE\"."
		}
	case keylimestate.StageReboot:
		p.askForReboot()
		if r != nil && (r.Programs == report.ProgramsMeasured || r.Programs == report.ProgramsSitePolicy) {
			p.wait(withCause("the tenant's host has not read the host's IMA log since the reboot", answer.Detail))
		}
	case keylimestate.StageSHA1:
		p.askOnHost("the host's IMA log does not use SHA-256", "The host must boot with the kernel option ima_hash=sha256. "+seeProgramsHint, runline.AgentDoctor())
	case keylimestate.StageUnlisted:
		p.Paths = answer.Paths
		p.ask(describePaths(answer), "If the host should have these files, allow trusted copies of them. Otherwise remove the files, and reboot the host if it has run them. "+seeStraysHint)
		if slices.Contains(answer.Paths, "/usr/bin/keylime_agent") {
			p.Hint += "\nIf omen-setup has installed the Keylime agent, run the same \"omen-setup keylime-agent\" again, which allows its image."
		}
	case keylimestate.StageBlocked:
		p.ask(answer.Detail, tenantJournalHint)
	case keylimestate.StageAssigning:
		p.wait(withCause("the host's IMA log has passed the check; Omen checks the programs on its disk, and then assigns the policy", answer.Detail))
	default:
		p.wait(withCause(resolvingDetail, answer.Detail))
	}
}

func (p *Programs) unresolvedHint() string {
	return "If the host has older versions than its sources, upgrade it, including phased updates. Purge the packages that it no longer needs, and only then reboot it. " +
		seeTurnOnHint + "\nIf the package is from a source that the tenant's host lacks, add that source. " + seeSourcesHint +
		"\nIf a package is in no source and you trust its file, run: " + termsafe.Command("omen", "runtime-policy", "add", p.Additions, "FILE.deb")
}

// askForReboot asks for the upgrade and the purge too, because a source usually has only the newest version of a
// package. A later purge would run a script of the old version, and so need another reboot.
func (p *Programs) askForReboot() {
	p.ask("the host needs a reboot, so that its kernel measures them",
		"Upgrade the host's packages, purge those that it no longer needs, and then reboot it. Omen does the rest by itself. "+seeTurnOnHint)
}

func (p *Programs) ask(detail, hint string) {
	p.Detail = detail
	p.Hint = hint
}

func (p *Programs) askOnHost(detail, hint string, command runline.Command) {
	p.ask(detail, hint)
	p.Command = command.String()
	p.OnHost = true
}

func (p *Programs) wait(detail string) {
	p.ask(detail, "This needs no command, and usually takes a few minutes. "+tenantJournalHint)
	p.Waiting = true
}

func withCause(text, cause string) string {
	if cause == "" {
		return text
	}
	return text + " (" + cause + ")"
}

func describeRefusals(answer keylimestate.Programs) string {
	var parts []string
	for _, refusal := range answer.Refused {
		parts = append(parts, refusal.Name+" "+refusal.Version+" "+refusal.Reason.Describe())
	}
	return "Omen cannot allow " + termsafe.Count(answer.RefusedCount, "package") + listSuffix(parts, "; ", answer.RefusedCount)
}

func describePaths(answer keylimestate.Programs) string {
	return "no signed package and no addition has " + termsafe.Count(answer.PathCount, "file") + " of the host" + listSuffix(quoteEach(answer.Paths), ", ", answer.PathCount)
}

func quoteEach(paths []string) (quoted []string) {
	for _, path := range paths {
		quoted = append(quoted, strconv.Quote(path))
	}
	return quoted
}

// listSuffix lists the first items of total, in parentheses.
func listSuffix(items []string, separator string, total int) string {
	switch more := total - len(items); {
	case len(items) == 0:
		return ""
	case more > 0:
		return fmt.Sprintf(" (%s%sand %d more)", strings.Join(items, separator), separator, more)
	}
	return " (" + strings.Join(items, separator) + ")"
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
