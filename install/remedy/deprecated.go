// SPDX-License-Identifier: Apache-2.0

// Package remedy keeps the import path of an earlier release working.
//
// Deprecated: This package is an implementation detail of package install. It gets no new features.
package remedy

import (
	"funlab.casa/omen/internal/util/errhint"
)

// Error is an alias for [errhint.Error].
type Error = errhint.Error

// Errorf calls [errhint.Errorf].
func Errorf(hint, format string, args ...any) error { return errhint.Errorf(hint, format, args...) }

// Of calls [errhint.Of].
func Of(err error) string { return errhint.Of(err) }
