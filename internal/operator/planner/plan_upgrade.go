// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"strings"

	"github.com/hashicorp/go-version"
)

// Upgrade describes the installation of an omen-agent package on a host.
type Upgrade struct {
	From string `json:"from,omitempty"` // "" if the host has not reported its version
	To   string `json:"to"`
}

// decideUpgrade returns nil unless the host may need the omen-agent package.
func (p *hostPlanner) decideUpgrade() *Upgrade {
	u := &Upgrade{To: p.options.Version}
	if p.record.Report != nil {
		u.From = p.record.Report.Version
	}
	switch {
	case u.To == "":
		return nil
	case p.isNamed:
		return u
	case u.From == "": // the host compares the versions
		return u
	case u.isNewer():
		return u
	}
	return nil
}

// isNewer reports whether the package is known to be newer than the host's omen-agent.
func (u *Upgrade) isNewer() bool {
	order, known := CompareVersions(u.From, u.To)
	return known && order < 0
}

// recordVersionDrift records a drift if the host's omen-agent is known to be older than the
// package. planned specifies whether the plan installs the package.
func (p *hostPlanner) recordVersionDrift(u *Upgrade, planned bool) {
	if u == nil || !u.isNewer() {
		return
	}
	drift := &Drift{Host: p.host.Name, Problem: "the host still runs omen-agent " + u.From, Hint: "install the package of " + u.To + " on the host"}
	if planned {
		drift.markPlanned()
	}
	p.diff.Drifts = append(p.diff.Drifts, drift)
}

// CompareVersions compares two versions and returns -1, 0 or 1. It accepts both the binary's format
// (v0.3.0-rc1) and the package format (0.3.0~rc1). known is false if either version is invalid.
func CompareVersions(a, b string) (order int, known bool) {
	versionA, errA := version.NewSemver(strings.ReplaceAll(a, "~", "-"))
	versionB, errB := version.NewSemver(strings.ReplaceAll(b, "~", "-"))
	if errA != nil || errB != nil {
		return 0, false
	}
	return versionA.Compare(versionB), true
}
