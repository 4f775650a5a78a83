// SPDX-License-Identifier: Apache-2.0

// Package breakage tests the promise of omen status: if it exits with 0, the next renewal succeeds,
// and if it does not, it names the cause and a remedy that works.
//
// The tests set up a real OpenBao with omen init and omen apply, and a host with a real omen-agent
// and nginx. They take the objects to break from the plans of these two commands, so a new object
// is covered without a change here. Start reading at verify, in verify_test.go.
package breakage
