// SPDX-License-Identifier: Apache-2.0

// Package svidclient is a test workload that fetches its X.509-SVID with an unmodified go-spiffe
// and checks that the SVID is usable. A test runs the workload as another user by re-executing the
// test binary with [ModeEnv] set. TestMain must call [RunIfRequested] first.
//
// The workload uses only the Workload API socket, and never reads omen-agent's files.
package svidclient
