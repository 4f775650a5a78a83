// SPDX-License-Identifier: Apache-2.0

package quarantine

import (
	"errors"
	"slices"

	"funlab.casa/omen/attest"
)

// PerHour is the maximum number of hosts that the auth method quarantines per hour at the request
// of other hosts.
const PerHour = 3

// Path returns the API path to which a host sends a [Request], given the auth method's mount.
func Path(mount string) string { return mount + "/quarantine" }

// Request asks the auth method to quarantine the host that owns a TPM.
type Request struct {
	TPMID      attest.TPMID `json:"tpm_id"`
	Reason     string       `json:"reason"`
	FailingFor int          `json:"failing_for"` // seconds since the first of the recent failed polls
}

// Outcome is the result of a [Request].
type Outcome string

// The possible outcomes. The host's state changes only if the outcome is Done.
const (
	Done     Outcome = "quarantined"
	Already  Outcome = "already-quarantined"
	Disabled Outcome = "disabled"
	Unknown  Outcome = "unknown-tpm"
	Own      Outcome = "own-tpm"
	Enabled  Outcome = "just-enabled" // the host was re-enabled after it started failing
	Stopped  Outcome = "stopped"      // the rate limit has stopped quarantines; see PerHour
)

// Response is the auth method's response to a [Request].
type Response struct {
	Outcome Outcome `json:"outcome"`
	Host    string  `json:"host"` // empty if no host owns the TPM
}

// Check returns an error unless the outcome is known and the host name is valid. For the outcome
// Unknown, the host name must be empty.
func (r *Response) Check() error {
	needsHost := slices.Contains([]Outcome{Done, Already, Disabled, Own, Enabled, Stopped}, r.Outcome)
	if (needsHost && attest.CheckHostName(r.Host) == nil) || *r == (Response{Outcome: Unknown}) {
		return nil
	}
	return errors.New("the response has an unknown outcome, or no host name")
}
