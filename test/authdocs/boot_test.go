// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"encoding/binary"
	"unicode/utf16"

	"funlab.casa/omen/internal/testutil/attacker"
)

// securityDatabaseGUID is EFI_IMAGE_SECURITY_DATABASE_GUID, the vendor GUID of the variables db and
// dbx (UEFI 2.10, 32.4.1).
const securityDatabaseGUID = "\xcb\xb2\x19\xd7\x3a\x3d\x96\x45\xa3\xbc\xda\xd0\x0e\x67\x65\x6f"

// bootEvents returns the events of a boot with Secure Boot enabled and the given boot loader.
func bootEvents(loader string) []attacker.Event {
	var events []attacker.Event
	for i, e := range attacker.PlainBoot() {
		switch {
		case e.Type == attacker.EventBootServices:
			e.Data = imageLoadEvent(loader)
		case i == 4 || i == 5: // the variables db and dbx
			copy(e.Data, securityDatabaseGUID)
		}
		events = append(events, e)
	}
	return events
}

// imageLoadEvent returns a UEFI_IMAGE_LOAD_EVENT (PC Client Platform Firmware Profile 1.06, 10.2.3)
// whose device path is the given file path (UEFI 2.10, 10.3.5.4).
func imageLoadEvent(path string) []byte {
	le := binary.LittleEndian
	var name []byte
	for _, unit := range append(utf16.Encode([]rune(path)), 0) {
		name = le.AppendUint16(name, unit)
	}
	node := append(le.AppendUint16([]byte{4, 4}, uint16(4+len(name))), name...)
	node = append(node, 0x7f, 0xff, 4, 0) // end node of the device path
	event := le.AppendUint64(nil, 0x7f000000)
	event = le.AppendUint64(event, 0x1000)
	event = le.AppendUint64(event, 0)
	return append(le.AppendUint64(event, uint64(len(node))), node...)
}
