// SPDX-License-Identifier: Apache-2.0

// Package fleettest provides a small fleet on a real OpenBao, for testing operator commands. A
// fleet has the auth method, PKI mounts as described in docs/plugin/manual-setup.md, and simulated
// hosts that log in with software TPMs and request certificates.
//
// Call [Main] from TestMain to start one server for the package. Each test then calls
// [Server.NewFleet] to get its own namespace. The hosts do not run omen-agent and install nothing.
package fleettest
