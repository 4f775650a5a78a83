// SPDX-License-Identifier: Apache-2.0

package sysquery

import "context"

type skipVersionsKey struct{}

// WithoutVersions marks a survey whose caller needs no program versions. Querying the package
// databases for them can take seconds.
func WithoutVersions(ctx context.Context) context.Context {
	return context.WithValue(ctx, skipVersionsKey{}, true)
}

// WantsVersions reports whether ctx lacks the mark of [WithoutVersions].
func WantsVersions(ctx context.Context) bool { return ctx.Value(skipVersionsKey{}) == nil }
