// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/program"
)

// Diff describes how OpenBao and the hosts differ from a fleet file, and holds the changes that
// resolve the differences.
type Diff struct {
	Hosts   []*Difference `json:"hosts"`   // hosts that would change, sorted by name
	Remarks []string      `json:"remarks"` // notes, such as differences that the plan leaves in place
	Gaps    []*Gap        `json:"gaps"`    // how hosts currently differ from the file, sorted by host
	Unknown []string      `json:"unknown"` // hosts that have never sent a report

	Attested []AttestedHost `json:"attested,omitempty"` // sorted by host name

	// ReportRuleChanges add the rules for reports to policies that are otherwise up to date. The
	// map is keyed by host name. These are migrations and do not count as differences.
	Rules map[string]openbao.Change `json:"-"`
	// TTLMarkerChanges add [pkirole.TTLMarker] to PKI roles that are otherwise up to date. The map
	// is keyed by host name. These are migrations and do not count as differences.
	Markers map[string][]openbao.Change `json:"-"`
}

// Migrations returns the changes that update policies and PKI roles written by an earlier version
// of omen.
func (diff *Diff) Migrations() (changes []openbao.Change) {
	for _, host := range slices.Sorted(maps.Keys(diff.Rules)) {
		changes = append(changes, diff.Rules[host])
	}
	for _, host := range slices.Sorted(maps.Keys(diff.Markers)) {
		changes = append(changes, diff.Markers[host]...)
	}
	return changes
}

// HostDiff describes the planned changes for one host.
type Difference struct {
	Host    string       `json:"host"`
	New     bool         `json:"new"`               // whether the host is not enrolled in OpenBao yet
	TPM     attest.TPMID `json:"tpm_id,omitempty"`  // TPM ID that the plan assigns to the host
	SSH     string       `json:"ssh,omitempty"`     // SSH target to visit; "" if the plan needs no visit
	Here    bool         `json:"here,omitempty"`    // whether the target is the local machine
	Again   bool         `json:"again,omitempty"`   // whether it must join again, as for a new program
	Was     string       `json:"was,omitempty"`     // current name in OpenBao, if the host is renamed
	Renews  []string     `json:"renews,omitempty"`  // certificates to renew over SSH
	Upgrade *Upgrade     `json:"upgrade,omitempty"` // package to install over SSH
	Gains   []Names      `json:"gains,omitempty"`
	Losses  []Names      `json:"losses,omitempty"`
	Others  []string     `json:"others,omitempty"` // descriptions of all other changes

	Joins bool     `json:"-"` // whether omen runs the join command over SSH
	Drops []string `json:"-"` // join arguments that remove a setting, such as no-trust
	// SSHRequired makes it an error if the host cannot be reached over SSH. Otherwise omen prints
	// the command to run on the host.
	Must bool `json:"-"`

	// NameReleases remove names that move to another host. The releases of all hosts are applied
	// before any other change.
	Frees []openbao.Change `json:"-"`
	// Changes holds the remaining changes in the order in which they must be applied: the PKI
	// roles, the policy, and then the host record.
	Changes []openbao.Change `json:"-"`
	// AfterJoin is the final change for a host that joins over SSH. It removes joiningMarker from
	// the policy, and is applied once the host serves its certificates.
	Joined openbao.Change `json:"-"`
	// AttestChanges update the host's Keylime settings. They are applied after the join, which may
	// create the host's record.
	Attest []openbao.Change `json:"-"`

	firstJoin           bool                // whether the host has never completed a join
	oldGrants           []program.Extra     // secret and quarantine grants in the current policy
	newGrants           []program.Extra     // secret and quarantine grants after the changes
	renamedCertificates []string            // existing certificates whose names change
	certificateNames    map[string][]string // allowed names after the changes, keyed by certificate
}

// CertificateNames lists DNS names and IP addresses of one certificate.
type Names struct {
	Certificate string   `json:"certificate"`
	Names       []string `json:"names"`
}

// Empty reports whether no host needs a change. It ignores migrations and drift.
func (diff *Diff) Empty() bool { return len(diff.Hosts) == 0 }

// Differs reports whether the programs, names or settings in OpenBao or on a host differ from the
// file.
func (diff *Diff) Differs() bool {
	return !diff.Empty() || slices.ContainsFunc(diff.Gaps, func(drift *Gap) bool { return drift.Differs })
}

// OutOfSyncHosts returns the sorted names of the hosts that are not known to match the file.
func (diff *Diff) Behind() []string {
	names := slices.Clone(diff.Unknown)
	for _, d := range diff.Hosts {
		names = append(names, d.Host)
	}
	for _, drift := range diff.Gaps {
		names = append(names, drift.Host)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// KeepOnly removes all hosts except the named ones from the diff.
func (diff *Diff) Only(names []string) {
	excluded := func(name string) bool { return !slices.Contains(names, name) }
	diff.Hosts = slices.DeleteFunc(diff.Hosts, func(d *Difference) bool { return excluded(d.Host) })
	diff.Gaps = slices.DeleteFunc(diff.Gaps, func(drift *Gap) bool { return excluded(drift.Host) })
	diff.Unknown = slices.DeleteFunc(diff.Unknown, excluded)
	diff.Attested = slices.DeleteFunc(diff.Attested, func(a AttestedHost) bool { return excluded(a.Host) })
	maps.DeleteFunc(diff.Rules, func(name string, _ openbao.Change) bool { return excluded(name) })
	maps.DeleteFunc(diff.Markers, func(name string, _ []openbao.Change) bool { return excluded(name) })
}

// SSHHosts returns the hosts that omen apply visits over SSH.
func (diff *Diff) BySSH() []*Difference {
	return Where(diff.Hosts, func(d *Difference) bool { return d.SSH != "" })
}

// Changes returns all requests to OpenBao, ordered so that a name never belongs to two hosts at the
// same time.
func (diff *Diff) Changes() []openbao.Change {
	var releases, changes []openbao.Change
	for _, d := range diff.Hosts {
		releases = append(releases, d.Frees...)
		changes = append(changes, d.Changes...)
		changes = append(changes, d.Attest...)
	}
	return slices.Concat(releases, changes, diff.Migrations())
}

// Symbol returns the prefix for the host's line in a plan: "+" for a new host and "~" for a changed
// host.
func (d *Difference) Sign() string {
	if d.New {
		return "+"
	}
	return "~"
}

// String describes the changes in one line.
func (d *Difference) String() string {
	phrases := slices.Concat([]string{d.describeAction(), d.describeUpgrade()}, describeNames("may have", d.Gains), describeNames("may no longer have", d.Losses), d.Others)
	if d.Was != "" {
		phrases = slices.Insert(phrases, 0, "is the new name of "+d.Was)
	}
	return strings.Join(slices.DeleteFunc(phrases, func(phrase string) bool { return phrase == "" }), "; ")
}

// describeAction describes how the host is enrolled, or what omen does on it over SSH.
func (d *Difference) describeAction() string {
	via := " by ssh to " + d.SSH
	if d.Here {
		via = ", and is this machine"
	}
	switch {
	case d.TPM != "" && d.Joins:
		return "becomes the TPM " + Short(d.TPM) + via
	case d.TPM != "":
		return "becomes the TPM " + Short(d.TPM)
	case d.New && d.Here:
		return "becomes the TPM of this machine"
	case d.New && d.SSH != "":
		return fmt.Sprintf("becomes the TPM that %s shows over ssh", d.SSH)
	case d.New:
		return "may join"
	case d.SSH == "":
		return ""
	case d.Again:
		return "joins again" + via
	case d.firstJoin && d.Here:
		return "has not joined yet" + via
	case d.firstJoin:
		return "has not joined yet, and will do so" + via
	case len(d.Renews) > 0:
		return "renews " + strings.Join(d.Renews, ", ") + via
	case d.Must:
		return "is looked at" + via
	}
	return ""
}

func (d *Difference) describeUpgrade() string {
	switch {
	case d.Upgrade == nil || d.firstJoin:
		return ""
	case d.Upgrade.From == "":
		return "gets omen-agent " + d.Upgrade.To + " if it has an older one"
	}
	if order, known := CompareVersions(d.Upgrade.From, d.Upgrade.To); known && order == 0 {
		return ""
	}
	return "omen-agent " + d.Upgrade.From + " → " + d.Upgrade.To
}

// ShortTPMID abbreviates a TPM ID to a prefix that is long enough to distinguish the TPMs of a
// fleet.
func Short(id attest.TPMID) string { return string(id[:min(len(id), 15)]) + "…" }

// describeNames returns one phrase per certificate, starting with verb. It omits loopback names
// unless the certificate has no other names.
func describeNames(verb string, certs []Names) []string {
	phrases := make([]string, 0, len(certs))
	for _, n := range certs {
		names := slices.DeleteFunc(slices.Clone(n.Names), Everywhere)
		if len(names) == 0 {
			names = n.Names
		}
		phrases = append(phrases, fmt.Sprintf("%s %s for %s", verb, strings.Join(names, ", "), n.Certificate))
	}
	return phrases
}
