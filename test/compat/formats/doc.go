// SPDX-License-Identifier: Apache-2.0

// Package formats tests that refactoring does not change what the programs print, send or store.
// The tests type-check the source of the programs, so they reach unexported types and do not
// depend on Go names or package paths. Start with TestGoldenJSON.
package formats
