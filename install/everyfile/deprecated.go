// SPDX-License-Identifier: Apache-2.0

// Package everyfile keeps the import path of an earlier release working.
//
// Deprecated: This package is an implementation detail of package install. It gets no new features.
package everyfile

import (
	"funlab.casa/omen/install/internal/dirscan"
)

// Reader is an alias for [dirscan.Reader].
type Reader = dirscan.Reader

// Of calls [dirscan.FindReader].
func Of(root, folder string) (Reader, bool) { return dirscan.FindReader(root, folder) }
