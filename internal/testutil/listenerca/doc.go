// SPDX-License-Identifier: Apache-2.0

// Package listenerca is a small in-memory CA for the TLS listeners of servers that tests start.
// Start with [New].
//
// Unlike package testca, it takes no testing.T, so the demo and the benchmarks can use it. It does
// not issue certificates for hosts or TPMs.
package listenerca
