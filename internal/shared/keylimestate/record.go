// SPDX-License-Identifier: Apache-2.0

// Package keylimestate defines what OpenBao stores about Keylime's attestation of each host.
//
// An operator writes a host's [Settings]. The Keylime controller, which runs on the tenant's host,
// reads a [Fleet], acts on it, and writes a [Report] with each host's [Binding] and [Status]. The
// auth method validates and stores both. This package does no I/O.
package keylimestate

import (
	"time"

	"funlab.casa/omen/attest"
)

// Path returns the path of the [Fleet] and of the [Report], below the mount of the auth method.
func Path(mount string) string { return mount + "/keylime" }

// SettingsPath returns the path of a host's [Settings], below the mount of the auth method.
func SettingsPath(mount, host string) string { return mount + "/host/" + host + "/keylime" }

// Record is everything that OpenBao stores about the attestation of one host.
type Record struct {
	Settings *Settings `json:"settings,omitempty"` // nil if the host has no attest in the fleet file
	Binding  *Binding  `json:"binding,omitempty"`  // nil until the verifier is known to have had its agent
	Status   Status    `json:"status,omitzero"`
}

// NeedsAdd reports whether the controller has yet to add the agent with the current settings.
func (r Record) NeedsAdd() bool {
	return r.Settings != nil && (r.Binding == nil || r.Binding.Revision != r.Settings.Revision)
}

// Settings tell the controller to add a host's agent to the verifier.
type Settings struct {
	Policy  string `json:"policy,omitempty"`  // name of the runtime policy; empty for TPM quotes only
	Address string `json:"address,omitempty"` // where the verifier reaches the agent; empty in push mode

	// Reset allows the controller to add an agent that has failed attestation, has a new
	// attestation key, or was deleted from the verifier.
	Reset bool `json:"reset,omitempty"`
	// ReplacePolicy makes Policy replace a runtime policy that the agent was added with by hand.
	ReplacePolicy bool `json:"replace_policy,omitempty"`

	// Revision changes with each write. The controller adds the agent once for each revision.
	Revision int64 `json:"revision,omitempty"`
}

// Push reports whether the agent pushes its evidence to the verifier.
func (s *Settings) Push() bool { return s.Address == "" }

// Binding ties an agent in the verifier to a TPM. The verifier's API does not reveal which
// attestation key it checks quotes with, and a UUID can change hands in the registrar.
type Binding struct {
	UUID    string       `json:"uuid"`
	TPMID   attest.TPMID `json:"tpm_id"`
	AK      string       `json:"ak"`                // hex SHA-256 of the attestation key's TPM2B_PUBLIC
	Address string       `json:"address,omitempty"` // host:port in the verifier; empty in push mode

	Managed  bool     `json:"managed,omitempty"`  // the controller added the agent, and not an operator
	Revision int64    `json:"revision,omitempty"` // of the settings that the controller last applied
	Kept     Policies `json:"kept,omitzero"`      // what the agent had when it was added by hand
}

// Policies are what the verifier checks an agent's evidence against.
type Policies struct {
	Runtime string `json:"runtime,omitempty"` // name in the verifier
	Boot    string `json:"boot,omitempty"`    // name in the verifier
	TPM     string `json:"tpm,omitempty"`     // Keylime's tpm_policy: JSON with allowed PCR values
}

// Host is a [Record] with the parts of the host's own record that the controller needs.
type Host struct {
	Record
	Name   string         `json:"name"`
	TPMIDs []attest.TPMID `json:"tpm_ids"`
	Proven attest.TPMID   `json:"proven,omitempty"` // the TPM ID that the host has logged in with
	Active bool           `json:"active"`
}

// Machine is an activated registration whose TPM belongs to no host.
type Machine struct {
	Agent
	TPMID attest.TPMID `json:"tpm_id,omitempty"` // empty if its endorsement key is not a standard one
}

// Poll describes the controller's last poll of Keylime.
type Poll struct {
	Interval int    `json:"interval"`        // seconds between polls
	Error    string `json:"error,omitempty"` // why the poll failed

	// The auth method sets the following fields.
	By    string    `json:"by,omitempty"` // the controller's host
	At    time.Time `json:"at,omitzero"`
	Stale bool      `json:"stale,omitempty"` // the controller has missed three polls
}

// Current reports whether the states of hosts describe the present. The poll may be nil.
func (p *Poll) Current() bool { return p != nil && !p.Stale && p.Error == "" }

// Fleet is the response to a read of [Path]. Only Hosts is split into pages.
type Fleet struct {
	Poll     *Poll     `json:"poll,omitempty"` // nil if no controller has reported
	Hosts    []Host    `json:"hosts"`
	Unknown  []Machine `json:"unknown,omitempty"`
	Removals []Binding `json:"removals,omitempty"` // agents of removed hosts, which the controller is to delete
	Next     string    `json:"next,omitempty"`     // the after parameter of the next page
}

// ReadFleet reads all pages. readPage gets the after parameter, which is empty for the first page.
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

// Report is a write to [Path].
type Report struct {
	Hosts   []Update `json:"hosts,omitempty"`   // only those that have changed
	Removed []string `json:"removed,omitempty"` // UUIDs of the removals that are done

	// Poll is set in the last report of a poll. Unless it has an error, Unknown then replaces the
	// stored list. A machine in Unknown whose TPM does belong to a host gives that host a record.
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
	Discovered int `json:"discovered"` // hosts that got a record
}
