// SPDX-License-Identifier: Apache-2.0

// Package condition has the rules that "omen status", "omen hosts", "omen host" and "omen plan" share.
// Each rule is a pure function of what a host has and what it should have. The commands differ in
// their wording, and in what they ask for: the plan passes the PKI roles as they will be.
package condition

import "crypto/x509"

// Code identifies a kind of condition.
type Code string

// Unattested is the condition of a host that Keylime does not attest, or that OpenBao restricts for that reason.
const Unattested Code = "unattested"

// ProgramsUnchecked is the condition of a host whose attest_programs is not in effect.
const ProgramsUnchecked Code = "programs-unchecked"

// An ID identifies a condition of a host, so that a command with two sources shows the condition once.
type ID struct {
	Code Code
	Name string // of the certificate or secret, if any
}

// Condition is one way in which a host is not as it should be.
type Condition struct {
	Code  Code
	Names []string          // for NamesMissing and NamesExtra
	CA    *x509.Certificate // for ListenerCAMissing and ListenerCAExtra
}
