// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

// Every kill that can leave another disk, and of the rest every so manyth case: all of them
// would take hours. Each scenario looks at others.
const (
	strideKill       = 1
	strideError      = 11
	stridePowerLoss  = 5
	maxDiskImages    = 60 // of each scenario, evenly spread
	strideRecovery   = 13
	strideDoubleKill = 307
	strideTrust      = 1
	strideUninstall  = 1
)
