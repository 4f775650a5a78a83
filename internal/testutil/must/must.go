// SPDX-License-Identifier: Apache-2.0

// Package must stops a test when a step of its setup fails. Use [OK] for calls that return only an
// error, and [Get] for calls that also return a value.
package must

import (
	"errors"
	"testing"
)

// OK fails the test immediately unless all errors are nil.
func OK(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// Get returns a function that returns value, or fails the test if err is not nil. The testing.TB is
// passed in a second call, because Go allows a multi-value expression only as the sole argument of
// a call:
//
//	data := must.Get(os.ReadFile(name))(t)
func Get[T any](value T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		OK(t, err)
		return value
	}
}
