// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

// Each test tries every nth fault, where n is its stride, because trying all faults would take
// hours. The long build tries every kill that can leave a different disk state. Each scenario
// starts at a different offset.
const (
	strideKill       = 1
	strideError      = 11
	stridePowerLoss  = 5
	maxDiskImages    = 60 // per scenario, evenly spaced
	strideRecovery   = 13
	strideDoubleKill = 307
	strideTrust      = 1
	strideUninstall  = 1
)
