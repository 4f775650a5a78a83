// SPDX-License-Identifier: Apache-2.0

// Package admin has a function for each command of omen. One that would change OpenBao only
// reads, and returns a [Plan]. All of them leave their error in the client that they were given.
//
// It goes by what OpenBao has, whether omen wrote it or a person. It keeps no state of its own:
// wherever a plan stops, the same command continues. It never changes a mount that it was not
// told to use.
package admin
