// SPDX-License-Identifier: Apache-2.0

package keylimestatus

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/termsafe"
)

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

// A step is what has to happen before a host's programs are checked, or before its policy follows its packages
// again. The zero value means that nothing has to.
type step struct {
	detail, hint  string
	commandOnHost string
	isWaiting     bool // whether the step needs no operator
	paths         []string
}

func ask(detail, hint string) step { return step{detail: detail, hint: hint} }

func askOnHost(detail, hint string, command runline.Command) step {
	return step{detail: detail, hint: hint, commandOnHost: command.String()}
}

func await(detail string) step {
	return step{detail: detail, hint: "This needs no command, and usually takes a few minutes. " + tenantJournalHint, isWaiting: true}
}

// askForReboot asks for the upgrade and the purge too, because a source usually has only the newest version of a
// package. A later purge would run a script of the old version, and so need another reboot.
func askForReboot() step {
	return ask("the host needs a reboot, so that its kernel measures them",
		"Upgrade the host's packages, purge those that it no longer needs, and then reboot it. Omen does the rest by itself. "+seeTurnOnHint)
}

// A stepFinder has what the controller and the host have said.
type stepFinder struct {
	answer     keylimestate.Programs
	listDigest string         // of the host's latest list
	report     *report.Report // may be nil
	additions  string
}

func (f stepFinder) find(a *Attestation) step {
	if f.answer.Stage == keylimestate.StageChecked {
		return f.afterCheck(a)
	}
	next := f.beforeCheck()
	switch {
	case !a.appliesRuntimePolicy():
		next.detail = notCheckedPrefix + next.detail
	case f.answer.IsAssigned():
		next.detail = notUpdatedPrefix + next.detail
	default:
		next.detail = "programs are still checked against the host's earlier policy: " + next.detail
	}
	return next
}

func (f stepFinder) afterCheck(a *Attestation) step {
	switch {
	case a.State == keylimestate.Attested && a.Detail == "" && !keylimestate.IsHostPolicy(a.Policy):
		return await(notCheckedPrefix + "the verifier does not apply the host's own policy yet")
	case f.report != nil && f.report.PackageManager == "": // a downgrade has removed the hooks
		return ask(notUpdatedPrefix+oldAgentDetail, oldAgentHint)
	case f.answer.Detail != "" && len(f.answer.Refused) > 0:
		return ask(notUpdatedPrefix+f.answer.Detail, f.unresolvedHint()+"\n"+tenantJournalHint)
	case f.answer.Detail != "":
		return ask(notUpdatedPrefix+f.answer.Detail, tenantJournalHint)
	}
	return step{}
}

// beforeCheck follows the way of a list: the host must be able to send one, then send it, and then get its answer.
func (f stepFinder) beforeCheck() step {
	if obstacle, isFound := f.obstacleOnHost(); isFound {
		return obstacle
	}
	if f.listDigest == "" {
		return f.forMissingList()
	}
	isAboutEarlierList := f.answer.List != f.listDigest && f.answer.Stage != keylimestate.StageBlocked
	if isAboutEarlierList {
		return await(withCause(resolvingDetail, f.answer.Detail))
	}
	return f.forStage()
}

// obstacleOnHost finds what only the host knows. The report may be older than the answer, so it never replaces a
// stage that follows the host's reboot.
func (f stepFinder) obstacleOnHost() (obstacle step, isFound bool) {
	earlyStages := []keylimestate.Stage{keylimestate.StageNoList, keylimestate.StageResolving, keylimestate.StageReboot}
	r := f.report
	if r == nil || !slices.Contains(earlyStages, f.answer.Stage) {
		return step{}, false
	}
	switch {
	case r.PackageManager == "":
		return ask(oldAgentDetail, oldAgentHint), true
	case r.PackageManager != report.Apt:
		return ask("the host does not use apt", "Set attest_programs = false for the host in the fleet file."), true
	case r.Programs == report.ProgramsReboot:
		return askForReboot(), true
	case r.Programs == report.ProgramsNoIMA:
		return askOnHost("the host's kernel has no IMA log", "The host needs a kernel with IMA. "+seeProgramsHint, runline.AgentDoctor()), true
	case r.Programs == report.ProgramsRefused:
		return askOnHost("the host's kernel has refused the IMA policy",
			`With Secure Boot, the kernel may need a signature. See "Sign the IMA policy" in /usr/share/doc/omen/docs/reference/runtime-policies.md.`, runline.AgentDoctor()), true
	case r.Programs == report.ProgramsSitePolicyIdle:
		return askOnHost("the host's own IMA policy measures no programs, and Omen does not replace it",
			"Make that policy measure programs, or remove it. Then reboot the host. "+seeProgramsHint, runline.AgentDoctor()), true
	case r.Programs == report.ProgramsFailed:
		return askOnHost("omen-agent cannot install the IMA files or the hooks", "", runline.AgentStatus()), true
	}
	return step{}, false
}

func (f stepFinder) forMissingList() step {
	next := askOnHost("the host has not sent its package list yet", "omen-agent.service sends the list within minutes, unless apt is running.", runline.AgentStatus())
	if f.report == nil || f.report.Programs == "" {
		next = askOnHost("the host has not picked up attest_programs yet", "omen-agent.service does that at its next check-in. This command does it now.", runline.AgentReport())
	}
	next.isWaiting = true
	return next
}

func (f stepFinder) forStage() step {
	switch f.answer.Stage {
	case keylimestate.StageUnresolved:
		return f.forUnresolvedPackages()
	case keylimestate.StageReboot:
		hasRebooted := f.report != nil && (f.report.Programs == report.ProgramsMeasured || f.report.Programs == report.ProgramsSitePolicy)
		if hasRebooted {
			return await(withCause("the tenant's host has not read the host's IMA log since the reboot", f.answer.Detail))
		}
		return askForReboot()
	case keylimestate.StageSHA1:
		return askOnHost("the host's IMA log does not use SHA-256", "The host must boot with the kernel option ima_hash=sha256. "+seeProgramsHint, runline.AgentDoctor())
	case keylimestate.StageUnlisted:
		return f.forUnlistedFiles()
	case keylimestate.StageBlocked:
		return ask(f.answer.Detail, tenantJournalHint)
	case keylimestate.StageAssigning:
		return await(withCause("the host's IMA log has passed the check; Omen checks the programs on its disk, and then assigns the policy", f.answer.Detail))
	}
	return await(withCause(resolvingDetail, f.answer.Detail))
}

func (f stepFinder) forUnresolvedPackages() step {
	next := ask(describeRefusals(f.answer), f.unresolvedHint())
	if slices.ContainsFunc(f.answer.Refused, func(r keylimestate.Refusal) bool { return r.Name == "omen-agent" }) {
		next.hint += "\nTo allow omen-agent's own package, name the host in \"omen apply --package FILE\"."
	}
	return next
}

func (f stepFinder) forUnlistedFiles() step {
	next := ask(describePaths(f.answer), "If the host should have these files, allow trusted copies of them. Otherwise remove the files, and reboot the host if it has run them. "+seeStraysHint)
	next.paths = f.answer.Paths
	if slices.Contains(next.paths, "/usr/bin/keylime_agent") {
		next.hint += "\nIf omen-setup has installed the Keylime agent, run the same \"omen-setup keylime-agent\" again, which allows its image."
	}
	return next
}

func (f stepFinder) unresolvedHint() string {
	return "If the host has older versions than its sources, upgrade it, including phased updates. Purge the packages that it no longer needs, and only then reboot it. " +
		seeTurnOnHint + "\nIf the package is from a source that the tenant's host lacks, add that source. " + seeSourcesHint +
		"\nIf a package is in no source and you trust its file, run: " + termsafe.Command("omen", "runtime-policy", "add", f.additions, "FILE.deb")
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
