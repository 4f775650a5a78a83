// SPDX-License-Identifier: Apache-2.0

// Package clidoctest has those judge a program's manual page and completions who read
// them: mandoc, man and the shells.
//
// It never says what a page has to explain: that is for the program's own tests.
package clidoctest
