// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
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

	// FormerPollerWarnings repeats those of Warnings that are about an unlisted host which still reports on Keylime.
	FormerPollerWarnings []string `json:"-"`

	// Blocked lists the hosts that are quarantined or disabled.
	Blocked []string `json:"-"`

	// NeedCommand lists the hosts that will not match the file, or be attested as intended, until the operator has run a command.
	NeedCommand []string `json:"-"`

	// KeylimePoll is the poll from which the hosts' attestation states come. It may be nil.
	KeylimePoll *keylimestate.Poll `json:"-"`

	// ClearedViolations lists the hosts whose policy violation the plan clears.
	ClearedViolations []string `json:"-"`

	// Suspect holds the records that condition.NeedsAssessment selects.
	Suspect []openbao.Host `json:"-"`

	// ReleasingHosts lists the hosts from which a name moves. It is set only in a plan for some hosts.
	ReleasingHosts []string `json:"-"`

	// UnenforcedBoots lists the hosts whose boot policy has to wait for their first login.
	UnenforcedBoots []string `json:"-"`

	Migrations []Migration `json:"-"` // sorted by host

	unrecordedLoginKeys  []*Drift // see [Diff.CheckLoginKeys]
	certainlyNeedCommand []string // hosts of NeedCommand with a cause that no poll of Keylime can change
	mayBeRepaired        []string // hosts of NeedCommand whose cause can end without a change in OpenBao
}

// HostDiff is the plan for one host: its Steps, and the arguments of their actions. The fields with JSON
// keys summarize the steps.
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

	Steps Steps `json:"-"`

	NegatedArgs []string `json:"-"` // join arguments that remove a setting, such as no-trust
	JoinFlags   []string `json:"-"` // flags of the join command for settings and removals
	// Successors lists the new certificates that take over names of an unlisted certificate.
	Successors []string `json:"-"`
	// SSHRequired is true if failing to reach the host over SSH is an error. If it is false, omen
	// prints the command to run on the host instead.
	SSHRequired bool `json:"-"`
	// CannotRenew is true if a quarantine or a restriction keeps the host from picking up new names.
	CannotRenew bool `json:"-"`
	// Handovers lists the names that the host must keep serving until their new hosts have succeeded.
	Handovers []Handover `json:"-"`
	// RuntimePolicies lists the Keylime policies that must allow a new package.
	RuntimePolicies []RuntimePolicy `json:"-"`

	firstJoin bool // whether the host has never completed a join
}

// RunsJoin reports whether omen runs the join command over SSH.
func (d *HostDiff) RunsJoin() bool { return d.Steps.Has(Join) }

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

// Changes returns the requests that need no join, in the order of execution. A name therefore never belongs
// to two hosts at the same time.
func (diff *Diff) Changes() []openbao.Change {
	var early, late Steps
	for _, m := range diff.Migrations {
		early = append(early, m.Step)
	}
	for _, d := range diff.Hosts {
		for _, step := range d.Steps.Ordered() {
			if step.Phase.IsEarly() {
				early = append(early, step)
			} else if !step.Phase.FollowsJoin() {
				late = append(late, step)
			}
		}
	}
	return slices.Concat(early.Ordered(), late).Requests()
}
