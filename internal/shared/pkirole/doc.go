// SPDX-License-Identifier: Apache-2.0

// Package pkirole interprets an OpenBao PKI role, to determine which names it allows. Both
// omen-agent and omen use it. Start reading at [ParseRole] and [Role.AllowsName].
//
// The package only evaluates a response from OpenBao, and sends no requests. It is not a security
// boundary: OpenBao enforces the role.
package pkirole
