// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
)

// Symbol returns the prefix for the host's line in a plan: "+" for a new host and "~" for a changed
// host.
func (d *HostDiff) Symbol() string {
	if d.New {
		return "+"
	}
	return "~"
}

// Lines describes the changes for a plan, one change per line. The first line belongs next to the
// host's name, and the others are meant to be indented below it. The result is never empty.
func (d *HostDiff) Lines() []string {
	lines := slices.Concat([]string{d.describeAction(), d.describeUpgrade()}, describeNames("add", d.AddedNames), describeNames("remove", d.RemovedNames), d.Details, d.ServiceEffects)
	if d.PreviousName != "" {
		lines = slices.Insert(lines, 0, "rename from "+d.PreviousName)
	}
	lines = lists.Subtract(lines, "")
	if len(lines) == 0 {
		return []string{"update its records in OpenBao"}
	}
	return lines
}

// String describes the changes in one line.
func (d *HostDiff) String() string { return strings.Join(d.Lines(), "; ") }

// describeAction describes how the host is enrolled, or what omen does on it over SSH.
func (d *HostDiff) describeAction() string {
	via := " over SSH (" + d.SSH + ")"
	if d.Local {
		via = " on this machine"
	}
	switch {
	case d.TPM != "" && d.RunsJoin():
		return "enrol with TPM " + ShortTPMID(d.TPM) + via
	case d.TPM != "":
		return "enrol with TPM " + ShortTPMID(d.TPM)
	case d.New && d.SSH != "":
		return "enrol" + via
	case d.New:
		return "prepare OpenBao for the host to join"
	case d.SSH == "":
		return ""
	case d.Rejoin:
		return "update" + via
	case d.firstJoin:
		return "finish joining" + via
	case len(d.Renewals) > 0:
		return "renew " + strings.Join(d.Renewals, ", ") + via
	case d.SSHRequired || d.Steps.Has(ActivateBoot):
		return "check" + via
	}
	return ""
}

func (d *HostDiff) describeUpgrade() string {
	switch {
	case d.Upgrade == nil || d.firstJoin:
		return ""
	case d.Upgrade.From == "":
		return "upgrade omen-agent to " + d.Upgrade.To + " if it is older"
	}
	if order, known := CompareVersions(d.Upgrade.From, d.Upgrade.To); known && order == 0 {
		return ""
	}
	return "replace omen-agent " + d.Upgrade.From + " with " + d.Upgrade.To
}

// ShortTPMID abbreviates a TPM ID to a prefix that is long enough to distinguish the TPMs of a
// fleet.
func ShortTPMID(id attest.TPMID) string { return string(id[:min(len(id), 15)]) + "…" }

// describeNames returns one line per certificate, such as "nginx: add web3.test". It omits the loopback
// names that each of Keylime's server certificates gets by itself, unless there are no other names.
func describeNames(verb string, certs []CertificateNames) []string {
	lines := make([]string, 0, len(certs))
	for _, n := range certs {
		names := slices.DeleteFunc(slices.Clone(n.Names), fleet.IsLoopback)
		cert, _ := program.CertificateByName(n.Certificate)
		hasImpliedNames := cert.Keylime && cert.Usage == program.UsageServer
		if !hasImpliedNames || len(names) == 0 {
			names = n.Names
		}
		lines = append(lines, fmt.Sprintf("%s: %s %s", n.Certificate, verb, strings.Join(names, ", ")))
	}
	return lines
}
