// SPDX-License-Identifier: Apache-2.0

// Package clidoctest tests a program's manual page and shell completions with the tools that
// consume them: mandoc, man, bash, zsh and fish. Start with [CheckManPage] and [CheckCompletions].
//
// It does not check what a manual page explains. The program's own tests do that.
package clidoctest
