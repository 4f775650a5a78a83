// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"crypto/sha256"
	"fmt"
)

// SecureBootState is what PCR 7 proves about UEFI Secure Boot.
type SecureBootState string

// The states. Unknown is never as good as off: nothing is proven then.
const (
	SecureBootUnknown SecureBootState = "unknown"
	SecureBootOn      SecureBootState = "on"
	SecureBootOff     SecureBootState = "off"
)

// The variables that hold the keys of Secure Boot (UEFI, "Secure Boot and Driver
// Signing"), by the names that UEFI gives them.
const (
	PK  = "PK"  // platform key: who may change KEK
	KEK = "KEK" // who may change db and dbx
	DB  = "db"  // whose code runs
	DBX = "dbx" // whose code does not
)

// SecureBoot is the configuration that PCR 7 proves.
type SecureBoot struct {
	State  SecureBootState
	Reason string // why it is unknown; holds nothing the host wrote
	// Keys has the SHA-256 of each key variable's content, whatever the bank. One
	// that the firmware did not measure is not in it.
	Keys map[string][sha256.Size]byte
}

// secureBootVariable is one of five, by GUID as it lies in memory and by name.
type secureBootVariable struct{ guid, name string }

const (
	globalVariableGUID        = "\x61\xdf\xe4\x8b\xca\x93\xd2\x11\xaa\x0d\x00\xe0\x98\x03\x2b\x8c" // EFI_GLOBAL_VARIABLE
	imageSecurityDatabaseGUID = "\xcb\xb2\x19\xd7\x3a\x3d\x96\x45\xa3\xbc\xda\xd0\x0e\x67\x65\x6f" // EFI_IMAGE_SECURITY_DATABASE_GUID

	secureBootIndex = 0
)

var secureBootVariables = [...]secureBootVariable{
	{globalVariableGUID, "SecureBoot"},
	{globalVariableGUID, PK},
	{globalVariableGUID, KEK},
	{imageSecurityDatabaseGUID, DB},
	{imageSecurityDatabaseGUID, DBX},
}

// SecureBoot reads the configuration from PCR 7: everything before its separator.
// What comes after, the keys that code was verified with, is no configuration,
// whatever type it claims.
//
// It is unknown when PCR 7 was not quoted or has no separator, when an event
// before the separator is not measured by its data or is no variable, and when a
// variable was measured twice with different content. An entry of the db that was
// measured before is no other content: so firmware names who vouched for an option ROM. No SecureBoot variable, or
// an empty one, is off.
//
// Source: TCG PC Client Platform Firmware Profile, "PCR[7] – Secure Boot Policy
// Measurements".
func (p *Proven) SecureBoot() SecureBoot {
	if !p.Covers(7) {
		return unknownSecureBoot("PCR 7 is not quoted")
	}
	separators := p.log.bank.separatorDigests()
	var config secureBootConfig
	for e := range p.log.Events() {
		if e.PCR != 7 || !e.Extends() {
			continue
		}
		if separators.contains(e.Digest) {
			return config.result()
		}
		if !p.log.bank.digestMatches(e.Data, e.Digest) {
			return unknownSecureBoot(fmt.Sprintf("event %d: digest does not match its data", e.Index))
		}
		if reason := config.add(e.Data); reason != "" {
			return unknownSecureBoot(fmt.Sprintf("event %d: %s", e.Index, reason))
		}
	}
	return unknownSecureBoot("PCR 7 has no separator")
}

func unknownSecureBoot(reason string) SecureBoot {
	return SecureBoot{State: SecureBootUnknown, Reason: reason}
}

// secureBootConfig collects the measured variables.
type secureBootConfig struct {
	content [len(secureBootVariables)][]byte
	seen    [len(secureBootVariables)]bool
}

// Actions that firmware measures into PCR 7 beside variables.
const (
	debugModeAction   = "UEFI Debug Mode"         // a debugger can change what runs
	dmaDisabledAction = "DMA Protection Disabled" // says nothing about Secure Boot
)

// add takes measured data and says why the configuration is unknown, if it is.
func (c *secureBootConfig) add(data []byte) (reason string) {
	switch string(data) {
	case debugModeAction:
		return "a firmware debugger is enabled"
	case dmaDisabledAction:
		return ""
	}
	v, ok := readVariable(data)
	if !ok {
		return "its data is not a UEFI variable"
	}
	i := v.index()
	if i < 0 {
		return ""
	}
	if c.seen[i] && secureBootVariables[i].name == DB && hasSignature(c.content[i], v.content) {
		return "" // who vouched for an option ROM that was started already
	}
	if c.seen[i] && !bytes.Equal(c.content[i], v.content) {
		return secureBootVariables[i].name + " was already measured with other content"
	}
	c.seen[i], c.content[i] = true, v.content
	return ""
}

func (c *secureBootConfig) result() SecureBoot {
	r := SecureBoot{Keys: make(map[string][sha256.Size]byte, len(secureBootVariables)-1)}
	switch string(c.content[secureBootIndex]) {
	case "\x01":
		r.State = SecureBootOn
	case "", "\x00":
		r.State = SecureBootOff
	default:
		return unknownSecureBoot("SecureBoot is neither 0 nor 1")
	}
	for i, v := range secureBootVariables {
		if i != secureBootIndex && c.seen[i] {
			r.Keys[v.name] = sha256.Sum256(c.content[i])
		}
	}
	return r
}

// uefiVariable is a UEFI_VARIABLE_DATA (TCG PC Client Platform Firmware Profile,
// "UEFI_VARIABLE_DATA Structure"): parts of the log.
type uefiVariable struct {
	guid, name []byte // name is UTF-16, little endian
	content    []byte
}

// readVariable reads exactly one, to the last byte.
func readVariable(data []byte) (v uefiVariable, ok bool) {
	c := &cursor{rest: data}
	v.guid = c.take(16)
	nameLength, dataLength := c.uint64(), c.uint64()
	if nameLength > uint64(len(data)) {
		return v, false
	}
	v.name = c.take(2 * nameLength)
	v.content = c.take(dataLength)
	return v, c.done()
}

// index is the place among the variables that matter, or -1.
func (v uefiVariable) index() int {
	for i, s := range secureBootVariables {
		if string(v.guid) == s.guid && equalUTF16(v.name, s.name) {
			return i
		}
	}
	return -1
}

func equalUTF16(utf16 []byte, ascii string) bool {
	if len(utf16) != 2*len(ascii) {
		return false
	}
	for i := range len(ascii) {
		if utf16[2*i] != ascii[i] || utf16[2*i+1] != 0 {
			return false
		}
	}
	return true
}
