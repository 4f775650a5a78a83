// SPDX-License-Identifier: Apache-2.0

// Package errhint joins to an error the one thing a person can do about it.
//
// Errors of the install packages say what is wrong; where the way out is known
// they carry it here, and the command line prints it behind "hint:".
// The package never prints, never logs and knows no error of its own.
package errhint

import (
	"errors"
	"fmt"
)

// Error is an error with a remedy. Its text is the text of Err alone.
type Error struct {
	Err  error
	Hint string // what to do, one sentence without a full stop
}

// Error returns the text of the cause.
func (e *Error) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// Errorf returns an error made as by fmt.Errorf, with a hint.
func Errorf(hint, format string, args ...any) error {
	return &Error{Err: fmt.Errorf(format, args...), Hint: hint}
}

// Of returns the hint nearest to the surface of err, or "" when there is none.
func Of(err error) string {
	if hinted, ok := errors.AsType[*Error](err); ok {
		return hinted.Hint
	}
	return ""
}
