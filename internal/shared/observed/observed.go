// SPDX-License-Identifier: Apache-2.0

// Package observed defines the state of a certificate or secret, which the host decides and every command
// prints.
package observed

// State is the observed condition of the service that uses a certificate or a secret. It is empty if
// nothing is installed, or if a stored report lacks it.
type State string

// The states that omen-agent reports.
const (
	InUse      State = "in-use"     // a probe has seen the certificate
	NotInUse   State = "not-in-use" // a probe has failed, and the unit does not explain why
	Installed  State = "installed"  // nothing is known to be wrong, but no probe has run
	Stopped    State = "stopped"
	Failed     State = "failed"
	Restarting State = "restarting"
	Unknown    State = "unknown" // the observation itself has failed
)

// IsFault reports whether an operator should act. A state from a newer release counts as a fault.
func (s State) IsFault() bool { return s != "" && s != InUse && s != Installed && s != Stopped }

// HasFailed reports whether the service's unit has failed, or keeps failing.
func (s State) HasFailed() bool { return s == Failed || s == Restarting }

// Label returns the words that every command prints for s. They complete "the certificate is", and
// never contain text from a host.
func (s State) Label() string {
	switch s {
	case InUse:
		return "in use"
	case NotInUse:
		return "not in use"
	case Installed, "":
		return "installed"
	case Stopped:
		return "installed, but its service is not running"
	case Failed:
		return "installed, but its service has failed"
	case Restarting:
		return "installed, but its service keeps restarting"
	default:
		return "installed, but its service cannot be checked"
	}
}
