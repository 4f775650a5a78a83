// SPDX-License-Identifier: Apache-2.0

// Package imports tests rules that apply to the whole product: which packages may import each
// other, that no fallible call is a later argument of errors.Join or cmp.Or, and that a condition
// which mixes && and || shows its grouping. The layers are in layers_test.go, and the stricter rules
// for individual packages are in deps_test.go.
//
// The tests need only the Go toolchain. Run them with "go test ./test/imports".
package imports
