// SPDX-License-Identifier: Apache-2.0

// Package verify implements the server's side of the protocol that package attest defines. Its
// functions take data from a host and return either verified facts or an *attest.Refusal.
//
// A server first loads the trusted TPM vendors with [ParseRoots]. To issue a challenge, it verifies
// the host's endorsement key (EK) with [CheckEK] and encrypts the challenge's secret with
// [Credential]. It then verifies the host's proof with [Login]. Start reading there: the comments
// of Login and CheckEK list their checks in order.
//
// The package never trusts a size, an algorithm or a Name that the host sent. It does not decide
// which hosts may log in. It performs no I/O and keeps no state, apart from a cache of CA chains
// within [Roots]. Callers supply the time and the source of randomness.
package verify
