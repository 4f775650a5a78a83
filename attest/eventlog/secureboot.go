// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"crypto/sha256"
	"fmt"

	"funlab.casa/omen/internal/util/pcr7"
)

// SecureBootState is the state of UEFI Secure Boot, as proven by PCR 7.
type SecureBootState string

// The Secure Boot states. SecureBootUnknown means that PCR 7 proves nothing. Callers must not treat
// it as SecureBootOff.
const (
	SecureBootUnknown SecureBootState = "unknown"
	SecureBootOn      SecureBootState = "on"
	SecureBootOff     SecureBootState = "off"
)

// The UEFI names of the variables that hold the Secure Boot keys (UEFI, "Secure Boot and Driver
// Signing").
const (
	PK  = "PK"  // platform key, which authorizes changes to KEK
	KEK = "KEK" // key exchange keys, which authorize changes to db and dbx
	DB  = "db"  // database of allowed signatures
	DBX = "dbx" // database of forbidden signatures
)

// SecureBoot is the Secure Boot configuration that was measured into PCR 7.
type SecureBoot struct {
	State  SecureBootState
	Reason string // why State is unknown; never contains host-supplied text
	// Keys maps the name of each key variable to the SHA-256 of its contents, regardless of the
	// bank. A variable that the firmware did not measure is omitted.
	Keys map[string][sha256.Size]byte
}

// secureBootVariable identifies one of the five Secure Boot variables by GUID and name. The GUID is
// in UEFI's in-memory byte order.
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

// SecureBoot returns the Secure Boot configuration that was measured into PCR 7 before the
// separator (TCG PC Client Platform Firmware Profile, "PCR[7] – Secure Boot Policy Measurements").
// Later events record the keys that were used to verify code. They are ignored, whatever type they
// claim.
//
// The state is unknown unless all of these checks pass, in order:
//
//   - PCR 7 was quoted.
//   - The data of each event before the separator hashes to the event's digest.
//   - That data is a UEFI variable or plain text that does not announce a firmware debugger.
//   - No Secure Boot variable is measured twice with different contents. An event that repeats
//     one entry of the measured db does not count, because firmware measures the db entry that
//     authorized an option ROM.
//   - PCR 7 has a separator.
//   - The SecureBoot variable is 0, 1 or empty. If it is empty, Secure Boot is off. If it is
//     missing, the result still has the keys.
func (v *VerifiedLog) SecureBoot() SecureBoot {
	if !v.Covers(7) {
		return unknownSecureBoot("PCR 7 is not quoted")
	}
	separators := v.log.bank.separatorDigests()
	var config secureBootConfig
	for e := range v.log.Events() {
		if e.PCR != 7 || !e.Extends() {
			continue
		}
		if separators.contains(e.Digest) {
			return config.result()
		}
		if !v.log.bank.digestMatches(e.Data, e.Digest) {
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

// secureBootConfig collects the measured contents of the variables in secureBootVariables.
type secureBootConfig struct {
	content [len(secureBootVariables)][]byte
	seen    [len(secureBootVariables)]bool
}

// add records the data of one measured event. If the event makes the Secure Boot state unknown, add
// returns the reason. Otherwise it returns "".
func (c *secureBootConfig) add(data []byte) (reason string) {
	if pcr7.IsHarmlessText(data) {
		return ""
	}
	v, ok := readVariable(data)
	if !ok && pcr7.AnnouncesDebugger(data) {
		return "a firmware debugger is enabled"
	}
	if !ok {
		return "its data is not a UEFI variable"
	}
	i := v.index()
	if i < 0 {
		return ""
	}
	if c.seen[i] && secureBootVariables[i].name == DB && hasSignature(c.content[i], v.content) {
		return "" // harmless: the db entry that authorized an option ROM
	}
	if c.seen[i] && !bytes.Equal(c.content[i], v.content) {
		return secureBootVariables[i].name + " was already measured with other content"
	}
	c.seen[i] = true
	c.content[i] = v.content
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
	if !c.seen[secureBootIndex] { // some firmware omits the variable although Secure Boot is on
		r.State = SecureBootUnknown
		r.Reason = pcr7.NotLogged
	}
	for i, v := range secureBootVariables {
		if i != secureBootIndex && c.seen[i] {
			r.Keys[v.name] = sha256.Sum256(c.content[i])
		}
	}
	return r
}

// uefiVariable is a parsed UEFI_VARIABLE_DATA (TCG PC Client Platform Firmware Profile,
// "UEFI_VARIABLE_DATA Structure"). Its fields are subslices of the log.
type uefiVariable struct {
	guid, name []byte // name is little-endian UTF-16
	content    []byte
}

// readVariable parses data as a single UEFI_VARIABLE_DATA without trailing bytes.
func readVariable(data []byte) (v uefiVariable, ok bool) {
	c := &cursor{rest: data}
	v.guid = c.take(16)
	nameLength := c.uint64()
	dataLength := c.uint64()
	if nameLength > uint64(len(data)) {
		return v, false
	}
	v.name = c.take(2 * nameLength)
	v.content = c.take(dataLength)
	return v, c.done()
}

// index returns the position of v in secureBootVariables, or -1 if v is another variable.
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
