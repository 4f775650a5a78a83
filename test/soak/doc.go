// SPDX-License-Identifier: Apache-2.0

// Package soak checks that a long-running omen-agent does not leak memory, file descriptors,
// goroutines, TPM objects or files. It runs 200 renewals in a few minutes against a real OpenBao,
// and injects random faults. The daemon under test is the command in ./soaker.
//
// The test needs root and the servers that "make setup" installs. Run it with "make test-long",
// which also builds bin/soaker. Start reading at TestSoakRenewalsWithRandomFaults in soak_test.go.
package soak
