// SPDX-License-Identifier: Apache-2.0

// Package condition has the rules that "omen status", "omen hosts", "omen host" and "omen plan" share.
// Each rule is a pure function of what a host has and what it should have. The commands differ in
// their wording, and in what they ask for: the plan passes the PKI roles as they will be.
package condition

import "crypto/x509"

// Code identifies a kind of condition.
type Code string

// Fix is what makes a condition go away.
type Fix int

// Values of [Fix].
const (
	Manual Fix = iota // an operator has to look at the host
	Join
	Renew
)

// Condition is one way in which a host is not as it should be.
type Condition struct {
	Code  Code
	Fix   Fix
	Names []string          // for NamesMissing and NamesExtra
	CA    *x509.Certificate // for ListenerCAMissing and ListenerCAExtra
}
