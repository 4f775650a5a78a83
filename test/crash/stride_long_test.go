// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

// Trying all faults would take hours, so each test tries every nth fault, where n is its stride.
// Each scenario starts at a different offset. With the build tag long, every kill that can leave a
// different disk state is tried.
const (
	strideKill       = 1
	strideError      = 11
	stridePowerLoss  = 5
	maxDiskImages    = 60 // disk images per scenario, evenly spaced
	strideRecovery   = 13
	strideDoubleKill = 307
	strideTrust      = 1
	strideUninstall  = 1
)
