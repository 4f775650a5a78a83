// SPDX-License-Identifier: Apache-2.0

// Package baotest starts real OpenBao servers for tests and benchmarks. [Start] creates a single
// node or a Raft cluster of three. The nodes serve TLS on 127.0.0.1, unseal and initialize
// themselves, and load the plugins that their configuration pins by version and SHA-256.
//
// Each [Cluster] has its own temporary directory. A test can stop, kill, restart, upgrade and step
// down a [Node], and read its metrics, audit entries and memory usage. Functions return errors and
// take no testing.T, so that programs can use the package too.
//
// The package only signals processes that it started, only listens on 127.0.0.1, and leaves nothing
// behind after [Cluster.Close]. Do not copy its setup for production: the seal key is stored next
// to the data.
package baotest
