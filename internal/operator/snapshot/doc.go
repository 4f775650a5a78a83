// SPDX-License-Identifier: Apache-2.0

// Package snapshot reads the state of a fleet from OpenBao. It changes nothing.
//
// Start with the reader in read.go, which reads each section for a selection of hosts. [Read],
// [ForHosts] and [ForPlan] choose the hosts and the sections.
package snapshot
