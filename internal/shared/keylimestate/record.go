// SPDX-License-Identifier: Apache-2.0

// Package keylimestate defines the data that OpenBao stores about Keylime's attestation of each
// host. Start reading at [Record].
//
// An operator writes a host's [Settings]. The Keylime controller, which runs on the tenant's host,
// reads a [Fleet], acts on it, and writes a [Report] with each host's [Binding] and [Status]. The
// auth method validates and stores both. This package does no I/O.
package keylimestate

import (
	"time"

	"funlab.casa/omen/attest"
)

// Path returns the API path for reading the [Fleet] and writing a [Report], given the mount path of
// the auth method.
func Path(mount string) string { return mount + "/keylime" }

// SettingsPath returns the API path of a host's [Settings], given the mount path of the auth
// method.
func SettingsPath(mount, host string) string { return mount + "/host/" + host + "/keylime" }

// Record is everything that OpenBao stores about the attestation of one host.
type Record struct {
	Settings *Settings `json:"settings,omitempty"` // nil if fleet.toml does not set "attest" for the host
	Binding  *Binding  `json:"binding,omitempty"`  // nil until the host's agent has been seen in the verifier
	Status   Status    `json:"status,omitzero"`
}

// NeedsAdd reports whether the controller still has to add the agent to the verifier with the
// current settings.
func (r Record) NeedsAdd() bool {
	return r.Settings != nil && (r.Binding == nil || r.Binding.Revision != r.Settings.Revision)
}

// Settings instruct the controller to add a host's agent to the verifier.
type Settings struct {
	Policy  string `json:"policy,omitempty"`  // name of the runtime policy; empty for TPM quotes only
	Address string `json:"address,omitempty"` // address that the verifier connects to; empty in push mode

	// Reset allows the controller to add an agent that has failed attestation, has a new
	// attestation key, or was deleted from the verifier.
	Reset bool `json:"reset,omitempty"`
	// ReplacePolicy allows Policy to replace a runtime policy that an operator assigned when adding
	// the agent manually.
	ReplacePolicy bool `json:"replace_policy,omitempty"`

	// Revision changes with each write. The controller adds the agent once for each revision.
	Revision int64 `json:"revision,omitempty"`
}

// Push reports whether the agent pushes its evidence to the verifier.
func (s *Settings) Push() bool { return s.Address == "" }

// Binding associates an agent in the verifier with a TPM. It must be stored because the verifier's
// API does not reveal which attestation key it uses to check quotes, and because another machine
// can take over a UUID in the registrar.
type Binding struct {
	UUID    string       `json:"uuid"`
	TPMID   attest.TPMID `json:"tpm_id"`
	AK      string       `json:"ak"`                // hex SHA-256 of the attestation key's TPM2B_PUBLIC
	Address string       `json:"address,omitempty"` // host:port in the verifier; empty in push mode

	Managed        bool     `json:"managed,omitempty"`  // added by the controller, not by an operator
	Revision       int64    `json:"revision,omitempty"` // Settings.Revision that the controller last applied
	ManualPolicies Policies `json:"kept,omitzero"`      // policies from when the agent was added manually
}

// Policies identifies the policies that the verifier checks an agent's evidence against.
type Policies struct {
	Runtime string `json:"runtime,omitempty"` // name of the runtime policy in the verifier
	Boot    string `json:"boot,omitempty"`    // name of the boot policy in the verifier
	TPM     string `json:"tpm,omitempty"`     // Keylime's tpm_policy: JSON with allowed PCR values
}

// Host extends a [Record] with the details of the enrolled host that the controller needs.
type Host struct {
	Record
	Name        string         `json:"name"`
	TPMIDs      []attest.TPMID `json:"tpm_ids"`
	ProvenTPMID attest.TPMID   `json:"proven,omitempty"` // the TPM ID that the host has logged in with
	Active      bool           `json:"active"`
}

// Machine is an activated entry in Keylime's registrar whose TPM does not belong to any enrolled
// host.
type Machine struct {
	Agent
	TPMID attest.TPMID `json:"tpm_id,omitempty"` // empty if the machine's EK is nonstandard
}

// Poll describes the controller's last poll of Keylime.
type Poll struct {
	Interval int    `json:"interval"`        // seconds between polls
	Error    string `json:"error,omitempty"` // why the poll failed

	// The auth method sets the following fields.
	By    string    `json:"by,omitempty"` // name of the host that runs the controller
	At    time.Time `json:"at,omitzero"`
	Stale bool      `json:"stale,omitempty"` // the controller has missed three polls
}

// IsCurrent reports whether the last poll succeeded and is recent, so that the stored host states
// are up to date. It returns false if p is nil.
func (p *Poll) IsCurrent() bool { return p != nil && !p.Stale && p.Error == "" }

// Fleet is the response to a read of [Path]. Only Hosts is paginated.
type Fleet struct {
	Poll     *Poll     `json:"poll,omitempty"` // nil if no controller has reported
	Hosts    []Host    `json:"hosts"`
	Unknown  []Machine `json:"unknown,omitempty"`
	Removals []Binding `json:"removals,omitempty"` // agents of removed hosts that the controller must delete
	Next     string    `json:"next,omitempty"`     // "after" parameter for the next page; empty on the last page
}

// ReadFleet reads and merges all pages. It calls readPage with the "after" parameter, which is
// empty for the first page.
func ReadFleet(readPage func(after string) (*Fleet, error)) (*Fleet, error) {
	fleet, err := readPage("")
	if err != nil {
		return nil, err
	}
	for fleet.Next != "" {
		page, err := readPage(fleet.Next)
		if err != nil {
			return nil, err
		}
		if page.Next != "" && page.Next <= fleet.Next {
			return nil, errPageOrder
		}
		fleet.Hosts = append(fleet.Hosts, page.Hosts...)
		fleet.Next = page.Next
	}
	return fleet, nil
}

// Report is the body of the controller's write to [Path].
type Report struct {
	Hosts   []Update `json:"hosts,omitempty"`   // only the hosts that have changed
	Removed []string `json:"removed,omitempty"` // UUIDs from Fleet.Removals that have been deleted

	// Poll is set only in the last report of a poll. If the poll succeeded, Unknown replaces the
	// stored list. If the TPM of a machine in Unknown turns out to belong to a host, the auth
	// method creates a record for that host.
	Poll    *Poll     `json:"poll,omitempty"`
	Unknown []Machine `json:"unknown,omitempty"`
}

// Update replaces the binding and the status of a host.
type Update struct {
	Host    string   `json:"host"`
	Binding *Binding `json:"binding,omitempty"`
	Status  Status   `json:"status"`
}

// Receipt is the response to a [Report].
type Receipt struct {
	Discovered int `json:"discovered"` // number of hosts for which a record was created
}
