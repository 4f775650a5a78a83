// SPDX-License-Identifier: Apache-2.0

// Package operator holds the tests that run the packages of the omen CLI together, against OpenBao.
//
// The packages setup, rollout and admin do not change OpenBao directly. They return a plan, which the
// caller can show and then execute. They record errors in the client that they are given, so callers
// must check the client's Err method. A client sends no more requests after its first error.
//
// OpenBao is the only source of truth, whether omen or an operator wrote the data. omen stores no
// state of its own, so running a command again resumes an interrupted plan. It never changes a mount
// that it was not configured to use.
package operator
