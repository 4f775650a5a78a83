// SPDX-License-Identifier: Apache-2.0

//go:build !long

package crash

// Each test tries every nth fault, where n is its stride. These strides keep the default run to
// about a minute.
const (
	strideKill       = 11
	strideError      = 61
	stridePowerLoss  = 13
	maxDiskImages    = 12 // disk images per scenario
	strideRecovery   = 37
	strideDoubleKill = 3001
	strideTrust      = 13
	strideUninstall  = 11
)
