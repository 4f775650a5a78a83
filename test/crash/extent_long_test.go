// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

// Every kill that can leave another disk, and of the rest every so manyth case: all of them
// would take hours. Each scenario looks at others.
const (
	strideKill  = 1
	strideError = 11
	strideCut   = 5
	mostCuts    = 60 // of each scenario, evenly spread
	strideAgain = 13
	strideTwice = 307
	strideTrust = 1
	strideUndo  = 1
)
