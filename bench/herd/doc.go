// SPDX-License-Identifier: Apache-2.0

// Package herd measures a thundering herd: every host of a fleet needs a certificate at the same
// time, after a power cut that has outlasted the old certificates. Start reading at [Measure].
//
// Each host has an in-memory TPM and its own instance of the agent's OpenBao client. The server
// already knows each TPM, and sees its reset counter increase by one. The hosts log in to a raft
// cluster of three nodes.
//
// Enrolment and the first login, which pins a host's AK, happen before timing starts. This is a
// worst case, because real machines take different times to boot.
package herd
