// SPDX-License-Identifier: Apache-2.0

// Package operator tests the day-to-day commands of omen, such as plan, apply, hosts, quarantine
// and ca replace. It builds the real program and runs it against a real OpenBao, with simulated
// hosts that log in. Many tests take a command from a hint in the output and run it, to check that
// the hint works.
//
// The tests need the bao binary from "make setup". Run them with "go test ./test/operator", and add
// -tags long for the slow tests. Start with runOmen in main_test.go and with TestPlanAndApply.
package operator
