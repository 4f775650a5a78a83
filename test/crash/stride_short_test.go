// SPDX-License-Identifier: Apache-2.0

//go:build !long

package crash

// Each test tries every nth fault, where n is its stride. These strides keep the default run to
// about a minute.
const (
	strideKill  = 11
	strideError = 61
	strideCut   = 13
	mostCuts    = 12 // disk images per scenario
	strideAgain = 37
	strideTwice = 3001
	strideTrust = 13
	strideUndo  = 11
)
