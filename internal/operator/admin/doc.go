// SPDX-License-Identifier: Apache-2.0

// Package admin implements the commands of the omen CLI, with one function per command. Start with
// [Plan] in plan.go, then read [Init], [Apply], [ReplaceCA] and [Audit].
//
// The functions do not change OpenBao directly. They return a [Plan], which the caller can show and
// then execute. They record errors in the client that they are given, so callers must check
// [openbao.Client.Err]. A client sends no more requests after its first error.
//
// OpenBao is the only source of truth, whether omen or an operator wrote the data. The package
// stores no state of its own, so running a command again resumes an interrupted plan. It never
// changes a mount that it was not configured to use.
package admin
