// SPDX-License-Identifier: Apache-2.0

// Package clidoc generates a manual page and completion scripts for bash, zsh and fish from kong's
// model of a command line. They therefore list the same commands and flags as --help, with the same
// descriptions. Start reading at [ManPage] and [Completion].
//
// The output depends only on the arguments: the generators never read files, the environment or the
// clock. Hidden commands and flags are omitted.
package clidoc
