// SPDX-License-Identifier: Apache-2.0

// Package workload implements the SPIFFE Workload API on a Unix socket. It serves one X.509-SVID
// and the bundle of its trust domain to local processes.
//
// Start with [Endpoint] in endpoint.go, which runs the server, and then read handleCall in
// server.go. The methods FetchX509SVID and FetchX509Bundles keep their stream open, and send a new
// response whenever the certificate or bundle changes. All other methods return Unimplemented.
// grpc.go implements the small part of gRPC that these two methods need, because
// google.golang.org/grpc would make the agent's binary a quarter larger.
//
// The server identifies each client's user with SO_PEERCRED (see unix(7)). It serves only users
// that the configuration lists, with no exception for root, and only requests with the
// workload.spiffe.io header. The package never reads or writes a file other than its socket, never
// logs the keys or certificates that it serves, and never listens on the network.
package workload
