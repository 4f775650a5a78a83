// SPDX-License-Identifier: Apache-2.0

// Package quarantine defines the messages with which a host asks the auth method to quarantine
// another host that has failed Keylime attestation. Start with [Request] and [Response].
//
// The package performs no I/O and provides no way to re-enable a host.
package quarantine
