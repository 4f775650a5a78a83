// SPDX-License-Identifier: Apache-2.0

// Package fleettest is a small fleet on a real OpenBao, for tests of what operators do: one
// server with the auth method, PKI mounts as docs/auth-method.md has them, and hosts with
// TPMs in software that log in and have certificates signed.
//
// [Main] starts the server once for a package; each test has a namespace of its own. It is
// no model of omen-agent: nothing is installed anywhere.
package fleettest
