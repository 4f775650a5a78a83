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

// Diff is what a fleet file asks for and OpenBao does not have.
type Diff struct {
	Hosts   []*Difference `json:"hosts"`   // those that would change, sorted by name
	Remarks []string      `json:"remarks"` // what stays, although the file says otherwise
	Gaps    []*Gap        `json:"gaps"`    // what hosts lack now, sorted by host
	Unknown []string      `json:"unknown"` // hosts that have never reported

	Attested []AttestedHost `json:"attested,omitempty"` // sorted by name

	// Rules add the rules for reports to policies that lack nothing else, by host. They are no difference.
	Rules map[string]openbao.Change `json:"-"`
	// Markers add [pkirole.TTLMarker] to PKI roles that lack nothing else, by host. They are no difference.
	Markers map[string][]openbao.Change `json:"-"`
}

// Migrations returns the changes that bring what an earlier omen wrote up to date.
func (diff *Diff) Migrations() (changes []openbao.Change) {
	for _, host := range slices.Sorted(maps.Keys(diff.Rules)) {
		changes = append(changes, diff.Rules[host])
	}
	for _, host := range slices.Sorted(maps.Keys(diff.Markers)) {
		changes = append(changes, diff.Markers[host]...)
	}
	return changes
}

// Difference is what would change for one host.
type Difference struct {
	Host    string       `json:"host"`
	New     bool         `json:"new"`               // OpenBao does not know it yet
	TPM     attest.TPMID `json:"tpm_id,omitempty"`  // that it becomes
	SSH     string       `json:"ssh,omitempty"`     // where the machine is asked for its TPM, and joins
	Here    bool         `json:"here,omitempty"`    // that is this machine, which needs no ssh
	Again   bool         `json:"again,omitempty"`   // it has joined, and has to join again for a program or a document
	Was     string       `json:"was,omitempty"`     // the name that it has in OpenBao, if it is renamed
	Renews  []string     `json:"renews,omitempty"`  // certificates that it renews by ssh, for their names
	Upgrade *Upgrade     `json:"upgrade,omitempty"` // by ssh
	Gains   []Names      `json:"gains,omitempty"`
	Losses  []Names      `json:"losses,omitempty"`
	Others  []string     `json:"others,omitempty"` // what else changes, in words

	Joins bool     `json:"-"` // it runs the join line by ssh
	Drops []string `json:"-"` // words of that line which take something back
	Must  bool     `json:"-"` // it is a failure if ssh does not reach it; else omen says what to type there

	// Frees takes names away that another host gets: all hosts' go first.
	Frees []openbao.Change `json:"-"`
	// Changes are all others, in their order: the PKI roles, the policy, the record.
	Changes []openbao.Change `json:"-"`
	// Joined is the last one where the host joins over ssh: it is made when the host serves.
	Joined openbao.Change `json:"-"`
	// Attest changes its Keylime settings. It comes after the join, which may create the host's record.
	Attest []openbao.Change `json:"-"`

	firstJoin           bool                // it has not been seen to serve yet
	oldGrants           []program.Extra     // the rights that its policy has, besides those for certificates
	newGrants           []program.Extra     // the same after the changes
	renamedCertificates []string            // certificates that it keeps, with other names
	certificateNames    map[string][]string // of each certificate that it may have after the changes
}

// Names are what a host may have for one certificate.
type Names struct {
	Certificate string   `json:"certificate"`
	Names       []string `json:"names"`
}

// Empty reports whether there is nothing to do.
func (diff *Diff) Empty() bool { return len(diff.Hosts) == 0 }

// Differs reports whether OpenBao or a host has other programs, names or settings than the file.
func (diff *Diff) Differs() bool {
	return !diff.Empty() || slices.ContainsFunc(diff.Gaps, func(drift *Gap) bool { return drift.Differs })
}

// Behind returns the hosts that are not known to be as the file says, sorted.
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

// Only leaves out all other hosts.
func (diff *Diff) Only(names []string) {
	excluded := func(name string) bool { return !slices.Contains(names, name) }
	diff.Hosts = slices.DeleteFunc(diff.Hosts, func(d *Difference) bool { return excluded(d.Host) })
	diff.Gaps = slices.DeleteFunc(diff.Gaps, func(drift *Gap) bool { return excluded(drift.Host) })
	diff.Unknown = slices.DeleteFunc(diff.Unknown, excluded)
	diff.Attested = slices.DeleteFunc(diff.Attested, func(a AttestedHost) bool { return excluded(a.Host) })
	maps.DeleteFunc(diff.Rules, func(name string, _ openbao.Change) bool { return excluded(name) })
	maps.DeleteFunc(diff.Markers, func(name string, _ []openbao.Change) bool { return excluded(name) })
}

// BySSH returns the hosts that omen apply visits.
func (diff *Diff) BySSH() []*Difference {
	return Where(diff.Hosts, func(d *Difference) bool { return d.SSH != "" })
}

// Changes returns all requests, in an order in which two hosts never have the same name.
func (diff *Diff) Changes() []openbao.Change {
	var releases, changes []openbao.Change
	for _, d := range diff.Hosts {
		releases = append(releases, d.Frees...)
		changes = append(changes, d.Changes...)
		changes = append(changes, d.Attest...)
	}
	return slices.Concat(releases, changes, diff.Migrations())
}

// Sign is + for a host that OpenBao does not know yet, and ~ for one that changes.
func (d *Difference) Sign() string {
	if d.New {
		return "+"
	}
	return "~"
}

// String says what would change, in one line.
func (d *Difference) String() string {
	phrases := slices.Concat([]string{d.describeAction(), d.describeUpgrade()}, describeNames("may have", d.Gains), describeNames("may no longer have", d.Losses), d.Others)
	if d.Was != "" {
		phrases = slices.Insert(phrases, 0, "is the new name of "+d.Was)
	}
	return strings.Join(slices.DeleteFunc(phrases, func(phrase string) bool { return phrase == "" }), "; ")
}

// describeAction says how the machine is enrolled, or what it does by ssh.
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

// Short is as much of a TPM ID as tells it from others of a fleet.
func Short(id attest.TPMID) string { return string(id[:min(len(id), 15)]) + "…" }

// describeNames leave out what every host may have of itself, unless there is nothing else.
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
