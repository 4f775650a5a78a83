// SPDX-License-Identifier: Apache-2.0

// Package breakage tests the guarantee of "omen status": if it exits with 0, the next renewal
// succeeds. Otherwise it names the cause and prints a hint that fixes it.
//
// The tests set up a real OpenBao with "omen init" and "omen apply", and a host with a real
// omen-agent and nginx. They take the objects to break from the plans of these two commands, so a
// new object is covered without a change here. Start reading at verifyDiagnosis, in verify_test.go.
//
// The tests need the tools from "make setup", and run in a private network from
// internal/testutil/testnet. "go test ./test/breakage" injects a few common faults, and -tags long
// adds all others.
package breakage
