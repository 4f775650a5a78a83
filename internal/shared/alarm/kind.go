// SPDX-License-Identifier: Apache-2.0

package alarm

// The kinds of alarm that omen interprets in a host's report. They are untyped, because a report may
// also contain kinds that only a newer omen-agent defines.
const (
	KindExpiry      = "expiry"        // a certificate is close to expiry
	KindMissing     = "not-installed" // a certificate is not installed
	KindRevoked     = "revoked"       // an installed certificate was revoked
	KindRenewal     = "renewal"       // renewals have failed, are in a cooldown, or are not running
	KindNotServed   = "served"        // a service does not present the installed certificate
	KindCAExpiry    = "ca"            // a CA in a certificate's chain is close to expiry
	KindSecret      = "secret"        // a secret cannot be fetched or used
	KindSetup       = "setup"         // a local check has found a problem
	KindStopped     = "stopped"       // a service was stopped, which is not a fault
	KindAttestation = "attestation"   // Keylime has stopped attesting a host
	KindLoginKey    = "login-key"     // the host has no login key
	KindRestriction = "restriction"   // OpenBao restricts a host because Keylime does not attest it
)

// The kinds of note, which describe something that may be intended. A report lists a note as an alarm of the
// level [Info], which every plugin stores, and which an older omen ignores. On the host, a note is no alarm.
const (
	NoteUnconfined = "keylime-unconfined" // the pinned settings do not confine the Keylime agent
	NoteLeafOnly   = "leaf-only"          // a service sends no intermediate CA
	NoteDroppedKey = "dropped-key"        // the latest value of a secret lacks a key of the previous value
	NoteOtherJob   = "other-job"          // another job may write the certificates
)
