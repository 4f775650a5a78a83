// SPDX-License-Identifier: Apache-2.0

//go:build !long

package crash

// Each test tries every nth fault, where n is its stride.
const (
	strideKill       = 29
	strideError      = 181
	stridePowerLoss  = 31
	maxDiskImages    = 6 // disk images per scenario
	strideRecovery   = 97
	strideDoubleKill = 9001
)

// "make test" runs one scenario, to which every kind of fault applies.
var scenarios = []scenario{{name: "renewal", priorInstalls: 2}}
