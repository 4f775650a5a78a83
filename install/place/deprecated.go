// SPDX-License-Identifier: Apache-2.0

// Package place keeps the import path of an earlier release working.
//
// Deprecated: This package is an implementation detail of package install. It gets no new features.
package place

import (
	"funlab.casa/omen/install/internal/dirlink"
)

// ErrNotAdoptable is an alias for [dirlink.ErrNotAdoptable].
var ErrNotAdoptable = dirlink.ErrNotAdoptable

// Place is an alias for [dirlink.Location].
type Place = dirlink.Location

// State is an alias for [dirlink.State].
type State = dirlink.State

// Absent is an alias for [dirlink.Absent].
const Absent = dirlink.Absent

// Linked is an alias for [dirlink.Linked].
const Linked = dirlink.Linked

// Filled is an alias for [dirlink.Directory].
const Filled = dirlink.Directory
