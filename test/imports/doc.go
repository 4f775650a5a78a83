// SPDX-License-Identifier: Apache-2.0

// Package imports tests rules that apply to the whole product: which package may import which, and
// that no step hides in an argument of errors.Join or cmp.Or. It has no code of its own.
package imports
