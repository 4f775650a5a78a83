// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"

	"github.com/hashicorp/go-version"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
)

// planSSH decides whether "omen apply" connects to the host over SSH, and whether the host then
// joins, renews or upgrades omen-agent.
func (c *comparison) planSSH(d *HostDiff, h *fleet.Host, record openbao.Host, dc *driftCollector) {
	isNamed := slices.Contains(c.options.NamedHosts, h.Name)
	d.firstJoin = !record.HasLoggedIn() || strings.HasPrefix(c.observed.Policies[h.Name], joiningMarker)
	manualConfig := record.Report != nil && record.Report.Document == ""
	connects := !dc.needsTrustRoot && c.usesSSH(h, record, isNamed)
	needsUpgrade := c.planUpgrade(d, record, isNamed)
	c.recordVersionDrift(d, connects)
	if !connects {
		d.Upgrade = nil
		return
	}
	if !d.firstJoin && !manualConfig {
		d.Rejoin = d.Rejoin || dc.needsJoin
	}
	// A host whose last join failed may already have certificates, which the next join keeps.
	if (!d.firstJoin || record.Report != nil) && !manualConfig {
		d.Removals = dc.removals
		d.Renewals = lists.Union(dc.renewals, d.certsWithChangedNames...)
		d.Renewals = lists.Union(d.Renewals, c.renewalsToRegister(h)...)
		d.planRepairs(h, record.LastReport(), isNamed)
	}
	d.RunsJoin = d.firstJoin || d.Rejoin || isNamed && !manualConfig
	d.SSHRequired = d.firstJoin && !d.Rejoin && !h.Uncertified || isNamed
	if d.RunsJoin || len(d.Renewals) > 0 || needsUpgrade || d.needsLogin || isNamed {
		d.SSH = h.SSH.String()
		d.runtimePolicies = c.runtimePolicies(d, h)
		d.Local = c.options.IsLocal != nil && c.options.IsLocal(h.SSH)
	}
	dc.markPlannedDrifts(d)
}

// usesSSH reports whether omen may connect to the host over SSH. The first rule that applies
// decides:
//
//   - With [Options.NoSSH] or ssh = false, omen never connects.
//   - omen connects to a host that the operator named on the command line.
//   - omen skips a blocked host, which could not log in.
//   - omen connects if the file has no TPM ID for the host.
//   - omen connects if the TPM is uncertified, because that needs a setting on the host.
//   - Otherwise the host is enrolled without SSH. omen connects only after its first login, and
//     only if the file sets "ssh" for it.
func (c *comparison) usesSSH(h *fleet.Host, record openbao.Host, isNamed bool) bool {
	return !c.forbidsSSH(h) && (isNamed || !record.IsBlocked() && (h.TPM == "" || h.Uncertified || h.SSHSetting == fleet.On && record.HasLoggedIn()))
}

func (c *comparison) forbidsSSH(h *fleet.Host) bool {
	return c.options.NoSSH || h.SSHSetting == fleet.Off
}

// Upgrade describes the installation of an omen-agent package on a host.
type Upgrade struct {
	From string `json:"from,omitempty"` // "" if the host has not reported its version
	To   string `json:"to"`
}

// planUpgrade sets d.Upgrade and returns true if the host may need the omen-agent package. A host
// that has reported its version is upgraded only if that version is known to be older, or if the
// operator named the host.
func (c *comparison) planUpgrade(d *HostDiff, record openbao.Host, isNamed bool) bool {
	u := &Upgrade{To: c.options.Version}
	if record.Report != nil {
		u.From = record.Report.Version
	}
	order, known := CompareVersions(u.From, u.To)
	if u.To == "" || u.From != "" && !isNamed && (!known || order >= 0) {
		return false
	}
	d.Upgrade = u
	return true
}

// recordVersionDrift records a drift if the host's omen-agent is known to be older than the
// package. planned specifies whether the plan installs the package.
func (c *comparison) recordVersionDrift(d *HostDiff, planned bool) {
	if d.Upgrade == nil {
		return
	}
	if order, known := CompareVersions(d.Upgrade.From, d.Upgrade.To); !known || order >= 0 {
		return
	}
	drift := &Drift{Host: d.Host, Problem: "the host still runs omen-agent " + d.Upgrade.From, Hint: "install the package of " + d.Upgrade.To + " on the host"}
	if planned {
		drift.markPlanned()
	}
	c.diff.Drifts = append(c.diff.Drifts, drift)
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
