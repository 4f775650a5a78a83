// SPDX-License-Identifier: Apache-2.0

//go:build !long

package crash

// What is looked at in a minute: every so manyth case.
const (
	strideKill  = 11
	strideError = 61
	strideCut   = 13
	mostCuts    = 12 // of each scenario
	strideAgain = 37
	strideTwice = 3001
	strideTrust = 13
	strideUndo  = 11
)
