// SPDX-License-Identifier: Apache-2.0

package quarantine

import (
	"errors"
	"slices"

	"funlab.casa/omen/attest"
)

// PerHour is how many hosts the auth method quarantines in an hour at the request of hosts.
const PerHour = 3

// Path returns where a host sends a [Request], below the mount of the auth method.
func Path(mount string) string { return mount + "/quarantine" }

// Request asks for the quarantine of the host that has a TPM.
type Request struct {
	TPMID      attest.TPMID `json:"tpm_id"`
	Reason     string       `json:"reason"`
	FailingFor int          `json:"failing_for"` // seconds since the first look that was counted
}

// Outcome is what has become of a [Request].
type Outcome string

// The outcomes. Only the first has changed a host.
const (
	Done     Outcome = "quarantined"
	Already  Outcome = "already-quarantined"
	Disabled Outcome = "disabled"
	Unknown  Outcome = "unknown-tpm"
	Own      Outcome = "own-tpm"
	Enabled  Outcome = "just-enabled" // after the first look that was counted
	Stopped  Outcome = "stopped"      // too many hosts have failed
)

// Answer is the answer to a [Request].
type Answer struct {
	Outcome Outcome `json:"outcome"`
	Host    string  `json:"host"` // "" if no host has the TPM
}

// Check refuses an answer that the auth method does not give.
func (r *Answer) Check() error {
	needsHost := slices.Contains([]Outcome{Done, Already, Disabled, Own, Enabled, Stopped}, r.Outcome)
	if needsHost && attest.CheckHostName(r.Host) == nil || *r == (Answer{Outcome: Unknown}) {
		return nil
	}
	return errors.New("the answer has an unknown outcome, or no host name")
}
