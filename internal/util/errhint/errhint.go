// SPDX-License-Identifier: Apache-2.0

// Package errhint attaches a hint to an error. A hint tells the operator how to fix the problem.
//
// The error message describes what is wrong. Code that also knows the fix creates the error with
// [Errorf]. The command-line programs retrieve the hint with [Of] and print it after "hint:". This
// package does not print or log anything itself.
package errhint

import (
	"errors"
	"fmt"
)

// Error is an error with a hint. Its message does not include the hint.
type Error struct {
	Err  error
	Hint string // suggested fix, as one sentence without a final period
}

// Error returns the message of the wrapped error.
func (e *Error) Error() string { return e.Err.Error() }

// Unwrap returns the wrapped error.
func (e *Error) Unwrap() error { return e.Err }

// Errorf is like fmt.Errorf, but attaches hint to the error.
func Errorf(hint, format string, args ...any) error {
	return &Error{Err: fmt.Errorf(format, args...), Hint: hint}
}

// Of returns the outermost hint in the chain of err, or "" if there is no hint.
func Of(err error) string {
	if hinted, ok := errors.AsType[*Error](err); ok {
		return hinted.Hint
	}
	return ""
}
