// SPDX-License-Identifier: Apache-2.0

package attest

import "regexp"

// EKClass is the kind of TPM that an endorsement key belongs to, according to the CA that certified
// the key.
type EKClass string

// The EK classes, from strongest to weakest.
const (
	ClassHardware    EKClass = "hardware"    // discrete TPM chip
	ClassFirmware    EKClass = "firmware"    // TPM implemented in platform firmware
	ClassVirtual     EKClass = "virtual"     // TPM provided by a hypervisor or emulator
	ClassUncertified EKClass = "uncertified" // no EK certificate; an operator listed the key
)

// UncertifiedPrefix marks a TPM ID in fleet.toml as allowed without an EK certificate, as in tpm =
// "uncertified:sha256-…".
const UncertifiedPrefix = string(ClassUncertified) + ":"

// Known reports whether c is one of the defined classes.
func (c EKClass) Known() bool {
	return c == ClassHardware || c == ClassFirmware || c == ClassVirtual || c == ClassUncertified
}

// hostNamePattern matches a single DNS label. Dots are not allowed, because one host's name could
// then contain the name of another.
var hostNamePattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// CheckHostName returns an error unless name is a valid host name: a single DNS label made of a-z,
// 0-9 and "-". The names root and default are reserved by OpenBao.
func CheckHostName(name string) error {
	if len(name) > MaxWantedName {
		return Refuse(RuleSize, "host name has %d bytes", len(name))
	}
	if !hostNamePattern.MatchString(name) || name == "root" || name == "default" {
		return Refuse(RuleSyntax, "invalid host name")
	}
	return nil
}

// HostPolicy returns the name of the OpenBao policy that allows host to request certificates for
// its own names.
func HostPolicy(host string) string { return "omen-host-" + host }
