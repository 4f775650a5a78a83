// SPDX-License-Identifier: Apache-2.0

// Package dial opens TCP connections to OpenBao for omen-agent and omen, and defines the timeout
// for each step of a request. Start reading at [Dialer.DialContext] and in timeouts.go.
//
// It resolves every name that other programs on the system can resolve. It never uses a proxy. It
// does not perform the TLS handshake, so its callers must verify the server.
package dial
