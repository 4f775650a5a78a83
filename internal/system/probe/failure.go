// SPDX-License-Identifier: Apache-2.0

package probe

import "context"

type failureKey struct{}

// WithFailure returns a context in which the last check of an installation fails with err. Tests use it
// to roll back a certificate set whose services work, or that has no service.
func WithFailure(ctx context.Context, err error) context.Context {
	return context.WithValue(ctx, failureKey{}, err)
}

// Failure returns the error from [WithFailure], or nil.
func Failure(ctx context.Context) error {
	err, _ := ctx.Value(failureKey{}).(error)
	return err
}
