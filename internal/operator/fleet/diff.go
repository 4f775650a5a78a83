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

	first   bool                // it has not been seen to serve yet
	had     []program.Extra     // the rights that its policy has, besides those for certificates
	rights  []program.Extra     // the same after the changes
	renamed []string            // certificates that it keeps, with other names
	names   map[string][]string // of each certificate that it may have after the changes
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
	return !diff.Empty() || slices.ContainsFunc(diff.Gaps, func(g *Gap) bool { return g.Differs })
}

// Behind returns the hosts that are not known to be as the file says, sorted.
func (diff *Diff) Behind() []string {
	names := slices.Clone(diff.Unknown)
	for _, d := range diff.Hosts {
		names = append(names, d.Host)
	}
	for _, g := range diff.Gaps {
		names = append(names, g.Host)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Only leaves out all other hosts.
func (diff *Diff) Only(names []string) {
	other := func(name string) bool { return !slices.Contains(names, name) }
	diff.Hosts = slices.DeleteFunc(diff.Hosts, func(d *Difference) bool { return other(d.Host) })
	diff.Gaps = slices.DeleteFunc(diff.Gaps, func(g *Gap) bool { return other(g.Host) })
	diff.Unknown = slices.DeleteFunc(diff.Unknown, other)
	diff.Attested = slices.DeleteFunc(diff.Attested, func(a AttestedHost) bool { return other(a.Host) })
	maps.DeleteFunc(diff.Rules, func(name string, _ openbao.Change) bool { return other(name) })
	maps.DeleteFunc(diff.Markers, func(name string, _ []openbao.Change) bool { return other(name) })
}

// BySSH returns the hosts that omen apply visits.
func (diff *Diff) BySSH() []*Difference {
	return Where(diff.Hosts, func(d *Difference) bool { return d.SSH != "" })
}

// Changes returns all requests, in an order in which two hosts never have the same name.
func (diff *Diff) Changes() []openbao.Change {
	var frees, others []openbao.Change
	for _, d := range diff.Hosts {
		frees = append(frees, d.Frees...)
		others = append(others, d.Changes...)
		others = append(others, d.Attest...)
	}
	return slices.Concat(frees, others, diff.Migrations())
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
	said := slices.Concat([]string{d.becomes(), d.upgrades()}, phrases("may have", d.Gains), phrases("may no longer have", d.Losses), d.Others)
	if d.Was != "" {
		said = slices.Insert(said, 0, "is the new name of "+d.Was)
	}
	return strings.Join(slices.DeleteFunc(said, func(phrase string) bool { return phrase == "" }), "; ")
}

// becomes says how the machine is enrolled, or what it does by ssh.
func (d *Difference) becomes() string {
	way := " by ssh to " + d.SSH
	if d.Here {
		way = ", and is this machine"
	}
	switch {
	case d.TPM != "" && d.Joins:
		return "becomes the TPM " + Short(d.TPM) + way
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
		return "joins again" + way
	case d.first && d.Here:
		return "has not joined yet" + way
	case d.first:
		return "has not joined yet, and will do so" + way
	case len(d.Renews) > 0:
		return "renews " + strings.Join(d.Renews, ", ") + way
	case d.Must:
		return "is looked at" + way
	}
	return ""
}

func (d *Difference) upgrades() string {
	switch {
	case d.Upgrade == nil || d.first:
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

// phrases leave out what every host may have of itself, unless there is nothing else.
func phrases(verb string, all []Names) []string {
	said := make([]string, 0, len(all))
	for _, n := range all {
		names := slices.DeleteFunc(slices.Clone(n.Names), Everywhere)
		if len(names) == 0 {
			names = n.Names
		}
		said = append(said, fmt.Sprintf("%s %s for %s", verb, strings.Join(names, ", "), n.Certificate))
	}
	return said
}
