// SPDX-License-Identifier: Apache-2.0

// Package names uses every name that was exported from v0.1 until the development of v0.3.0, with the
// type that it had then. test/compat/record generated the other files. Do not regenerate them after a
// rename: keep the old name as a deprecated alias instead.
package names

// same compiles only if both arguments have the same type.
func same[T any](a, _ *T) *T { return a }
