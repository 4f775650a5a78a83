// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
)

// SavedChecksums is a list of the programs that this machine has installed on hosts from outside their
// package sources: a package of omen-agent, or an image of the Keylime agent.
type SavedChecksums struct {
	File    string
	Version string // of the package, or the image's tag
	IsImage bool
}

// String describes the programs for a message.
func (s SavedChecksums) String() string {
	if s.IsImage {
		return "the Keylime agent's image " + s.Version
	}
	return "the package of omen-agent " + s.Version
}

// AdditionsOf returns the policy with the operator's additions for a host with attest_programs.
func AdditionsOf(h *fleet.Host) RuntimePolicy {
	return RuntimePolicy{Name: cmp.Or(h.Policy, keylimestate.LocalPolicy), IsAdditions: true}
}

// planSavedChecksums adds omen-agent and the Keylime agent to a host's additions, before the step that stores the
// host's Keylime settings. If the addition fails, the next apply therefore repeats it.
func (p *hostPlanner) planSavedChecksums(v visit) {
	if !p.host.AttestPrograms || !p.getsRecord(v) || !p.mayLackSavedChecksums() {
		return
	}
	saved := lists.Filter(p.options.SavedChecksums, p.mayRun)
	if len(saved) == 0 {
		return
	}
	policy := AdditionsOf(p.host)
	step := p.addAction(Attest, "add Omen's programs to "+policy.String(), AllowChecksums)
	step.Checksums = saved
	var announced []string
	for _, list := range saved { // a package has one list for each architecture
		announced = lists.Union(announced, list.String())
	}
	for _, programs := range announced {
		step.announce(aboutAccess, "allow %s in %s", programs, policy)
	}
}

// mayLackSavedChecksums reports whether the host gets its additions now, or whether the operator has named a
// host that still waits for its policy.
func (p *hostPlanner) mayLackSavedChecksums() bool {
	stored := p.observed.Keylime.Record(p.name)
	if !stored.WantsPrograms() || stored.Settings.Additions() != AdditionsOf(p.host).Name {
		return true
	}
	return p.isNamed && !stored.Programs.IsAssigned()
}

// mayRun reports whether the host has the programs or is about to get them. A host does not report its image's tag.
func (p *hostPlanner) mayRun(saved SavedChecksums) bool {
	versions := []string{p.options.Version}
	if p.record.Report != nil {
		versions = append(versions, p.record.Report.Version)
	}
	return saved.IsImage || slices.ContainsFunc(versions, func(version string) bool {
		order, known := CompareVersions(version, saved.Version)
		return known && order == 0
	})
}
