// SPDX-License-Identifier: Apache-2.0

// Package bootpolicy decides whether a machine booted the software that its operator expects.
//
// Start with [Observe], which turns quoted PCR values and an event log into a [State], and
// [Policy.Evaluate], which compares a State with the policy's baselines. The resulting [Verdict]
// describes what has changed. An operator builds a [Baseline] either by promoting a State,
// identified by [State.ID], to an [Entry], or by writing lists of digests.
//
// The package denies by default: the zero Verdict is a rejection, and a policy rejects anything
// that it does not recognize. Component names are supplied by the host and never affect a decision.
//
// This package performs no I/O and keeps no state. It does not read the clock, so callers pass the
// current time.
package bootpolicy
