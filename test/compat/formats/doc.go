// SPDX-License-Identifier: Apache-2.0

// Package formats tests that refactoring does not change what the programs print, send or store.
// The tests type-check the source of the programs, so they reach unexported types and do not depend
// on Go names or package paths. Start with TestGoldenJSON.
//
// The tests need only the Go toolchain. Run them with "go test ./test/compat/formats". After a
// compatible addition, pass -update to rewrite the golden files.
package formats
