// SPDX-License-Identifier: Apache-2.0

// Package quarantine is what a host asks of the auth method when Keylime has failed another host,
// and what it hears. It is pure, and has no way to enable a host.
package quarantine
