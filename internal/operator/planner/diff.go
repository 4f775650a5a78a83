// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
)

// Diff describes how OpenBao and the hosts differ from a fleet file, and holds the changes that
// resolve the differences.
type Diff struct {
	Namespace string `json:"namespace,omitempty"` // "" for the root namespace

	Hosts      []*HostDiff `json:"hosts"`   // hosts that would change, sorted by name
	Warnings   []string    `json:"remarks"` // notes, such as differences that the plan leaves in place
	Drifts     []*Drift    `json:"gaps"`    // how hosts currently differ from the file, sorted by host
	Unreported []string    `json:"unknown"` // hosts that have never sent a report

	Attested []AttestedHost `json:"attested,omitempty"` // sorted by host name

	// ExtraAccess lists the hosts to which OpenBao will still allow more than the file does.
	ExtraAccess []string `json:"extra_access,omitempty"`

	// Blocked lists the hosts that are quarantined or disabled.
	Blocked []string `json:"-"`

	// ReleasingHosts lists the hosts from which a name moves. It is set only in a plan for some hosts.
	ReleasingHosts []string `json:"-"`

	// UnenforcedBoots lists the hosts whose boot policy has to wait for their first login.
	UnenforcedBoots []string `json:"-"`

	// ReportRuleChanges holds the changes that add the permission to send reports to policies that
	// are otherwise up to date, keyed by host name. These are migrations and do not count as
	// differences.
	ReportRuleChanges map[string]openbao.Change `json:"-"`
	// OrderMarkerChanges holds the migrations that only add orderMarker, keyed by host name.
	OrderMarkerChanges map[string]openbao.Change `json:"-"`
	// TTLMarkerChanges holds the changes that add [pkirole.TTLMarker] to PKI roles that are
	// otherwise up to date, keyed by host name. These are migrations and do not count as
	// differences.
	TTLMarkerChanges map[string][]openbao.Change `json:"-"`
}

// Migrations returns the changes that update policies and PKI roles written by an earlier version
// of omen.
func (diff *Diff) Migrations() (changes []openbao.Change) {
	for _, host := range slices.Sorted(maps.Keys(diff.ReportRuleChanges)) {
		changes = append(changes, diff.ReportRuleChanges[host])
	}
	for _, host := range slices.Sorted(maps.Keys(diff.OrderMarkerChanges)) {
		changes = append(changes, diff.OrderMarkerChanges[host])
	}
	for _, host := range slices.Sorted(maps.Keys(diff.TTLMarkerChanges)) {
		changes = append(changes, diff.TTLMarkerChanges[host]...)
	}
	return changes
}

// HostDiff describes the planned changes for one host.
type HostDiff struct {
	Host         string             `json:"host"`
	New          bool               `json:"new"`               // whether the host is not enrolled in OpenBao yet
	TPM          attest.TPMID       `json:"tpm_id,omitempty"`  // TPM ID that the plan assigns to the host
	SSH          string             `json:"ssh,omitempty"`     // SSH target; "" if the plan does not connect to the host
	Local        bool               `json:"here,omitempty"`    // whether the target is the local machine
	Rejoin       bool               `json:"again,omitempty"`   // whether the host must join again, e.g. for a new program
	PreviousName string             `json:"was,omitempty"`     // current name in OpenBao, if the host is renamed
	Renewals     []string           `json:"renews,omitempty"`  // certificates to renew over SSH
	Upgrade      *Upgrade           `json:"upgrade,omitempty"` // package to install over SSH
	AddedNames   []CertificateNames `json:"gains,omitempty"`
	RemovedNames []CertificateNames `json:"losses,omitempty"`
	Details      []string           `json:"others,omitempty"` // descriptions of all other changes
	// ServiceEffects describes which services are reloaded, restarted or started.
	ServiceEffects []string `json:"services,omitempty"`

	RunsJoin    bool     `json:"-"` // whether omen runs the join command over SSH
	NegatedArgs []string `json:"-"` // join arguments that remove a setting, such as no-trust
	Removals    []string `json:"-"` // profiles whose certificates the join removes
	JoinFlags   []string `json:"-"` // flags of the join command for settings and removals
	// SSHRequired is true if failing to reach the host over SSH is an error. If it is false, omen
	// prints the command to run on the host instead.
	SSHRequired bool `json:"-"`

	// ActivatesBoot is true if omen puts the boot policy into effect after it has made the host log in.
	ActivatesBoot bool `json:"-"`

	// NameReleases holds the changes that remove certificate names which move to another host. omen
	// applies them for all hosts before any other change.
	NameReleases []openbao.Change `json:"-"`
	// Withdrawals holds the other changes that take effect whatever the host answers: lost names and
	// grants, and the boot policy. omen applies them before it contacts any host, and never undoes them.
	Withdrawals []openbao.Change `json:"-"`
	Withdrawn   []string         `json:"-"` // describes the effect of NameReleases and Withdrawals
	// Handovers lists the names that the host must keep serving until their new hosts have succeeded.
	Handovers []Handover `json:"-"`
	// Changes holds the remaining changes in the order in which they must be applied: the PKI
	// roles, the policy, and then the host record.
	Changes []openbao.Change `json:"-"`
	// AfterJoin is the final change for a host that joins over SSH. It removes joiningMarker from
	// the policy, and is applied once the host serves its certificates.
	AfterJoin openbao.Change `json:"-"`
	// Retirements holds the changes that must wait until a join has succeeded, because the host needs the
	// old PKI roles until then.
	Retirements []openbao.Change `json:"-"`
	// Successors lists the new certificates that take over names of an unlisted certificate.
	Successors []string `json:"-"`
	// AttestChanges holds the changes to the host's Keylime settings. They are applied after the
	// join, which may create the host's record.
	AttestChanges []openbao.Change `json:"-"`

	firstJoin             bool                // whether the host has never completed a join
	keepsOldOrder         bool                // whether a common name is not the first name in the file
	successors            map[string]string   // maps the certificate of a renamed profile to its new name
	replacedRoles         []string            // paths of the PKI roles of renamed profiles
	needsLogin            bool                // whether the boot policy is waiting for a login
	oldGrants             []program.Extra     // secret and quarantine grants in the current policy
	newGrants             []program.Extra     // secret and quarantine grants after the changes
	certsWithChangedNames []string            // existing certificates whose names change
	certificateNames      map[string][]string // allowed names after the changes, keyed by certificate
	runtimePolicies       []string            // Keylime policies that must allow a new package
}

// CertificateNames lists DNS names and IP addresses of one certificate.
type CertificateNames struct {
	Certificate string   `json:"certificate"`
	Names       []string `json:"names"`
}

// Empty reports whether no host needs a change. It ignores migrations and drift.
func (diff *Diff) Empty() bool { return len(diff.Hosts) == 0 }

// Differs reports whether the programs, names or settings in OpenBao or on a host differ from the
// file.
func (diff *Diff) Differs() bool {
	return !diff.Empty() || slices.ContainsFunc(diff.Drifts, func(drift *Drift) bool { return drift.Differs })
}

// OutOfSyncHosts returns the sorted names of the hosts that are not known to match the file.
func (diff *Diff) OutOfSyncHosts() []string {
	names := slices.Clone(diff.Unreported)
	for _, d := range diff.Hosts {
		names = append(names, d.Host)
	}
	for _, drift := range diff.Drifts {
		names = append(names, drift.Host)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// SSHHosts returns the hosts that "omen apply" connects to over SSH.
func (diff *Diff) SSHHosts() []*HostDiff {
	return lists.Filter(diff.Hosts, func(d *HostDiff) bool { return d.SSH != "" })
}

// Changes returns all requests to OpenBao, ordered so that a name never belongs to two hosts at the
// same time.
func (diff *Diff) Changes() []openbao.Change {
	var releases, withdrawals, changes []openbao.Change
	for _, d := range diff.Hosts {
		releases = append(releases, d.NameReleases...)
		withdrawals = append(withdrawals, d.Withdrawals...)
		changes = append(changes, d.Changes...)
		changes = append(changes, d.AttestChanges...)
	}
	return slices.Concat(releases, withdrawals, changes, diff.Migrations())
}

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
	case d.TPM != "" && d.RunsJoin:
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
		return "join again" + via
	case d.firstJoin:
		return "finish joining" + via
	case len(d.Renewals) > 0:
		return "renew " + strings.Join(d.Renewals, ", ") + via
	case d.SSHRequired || d.needsLogin:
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

// describeNames returns one line per certificate, such as "nginx: add web3.test". It omits loopback names
// unless the certificate has no other names.
func describeNames(verb string, certs []CertificateNames) []string {
	lines := make([]string, 0, len(certs))
	for _, n := range certs {
		names := slices.DeleteFunc(slices.Clone(n.Names), fleet.IsLoopback)
		if len(names) == 0 {
			names = n.Names
		}
		lines = append(lines, fmt.Sprintf("%s: %s %s", n.Certificate, verb, strings.Join(names, ", ")))
	}
	return lines
}
