// SPDX-License-Identifier: Apache-2.0

// Package bao is the OpenBao client of omen-agent. It wraps OpenBao's API library in a few methods
// and one error type.
//
// Start reading at [New], which takes the addresses of a cluster and the CAs to trust, and then at
// the methods in calls.go:
//
//   - [Client.Challenge], [Client.Sign] and [Client.ReadPKIRole] fail over between the nodes until
//     one responds. See failover.go.
//   - [Client.Login] sends a single request to the node that issued the challenge.
//   - [Client.UnwrapTicket] retrieves an enrolment ticket from a wrapping token.
//   - [Client.Health] queries the status of every node.
//
// After a node fails, failover avoids it for about a second, across all calls of the client. A
// failed request returns an [*Error], which classifies the failure, reports whether a retry can
// help, and provides a hint for the operator.
//
// A [Client] never skips or weakens the verification of the server's certificate. Only
// [FetchPinned] connects without verification, and it checks the response against a digest instead.
// The package follows no redirects, takes no settings from environment variables, uses no proxy,
// and writes nothing to disk. A [Token] is sent only in the header of requests that need it, and is
// never printed.
package bao
