// SPDX-License-Identifier: Apache-2.0

// Package doclint checks that the documentation matches the code. It covers configuration keys and
// examples, rejection rules, test names, exit codes, the comments on dependencies in go.mod, and
// links between documents.
//
// The tests need only the Go toolchain. They never modify a document, and they use no network, so
// links to other sites are not checked. Run them with "go test ./test/doclint". The Markdown
// helpers are in markdown_test.go.
package doclint
