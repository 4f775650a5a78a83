// SPDX-License-Identifier: Apache-2.0

// Package dial connects to OpenBao, for hosts and for operators, and says how long each step
// of a request may take.
//
// It finds every name that other programs of the system find. It never uses a proxy, and
// speaks no TLS: its callers verify the server.
package dial
