// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"
)

// MaxName is the maximum length of a component name in bytes. A longer name is truncated and ends
// in "...".
const MaxName = 96

// maxNodes limits how many device path nodes are read. Further nodes would not fit into a component
// name anyway.
const maxNodes = 32

// describeEventData returns a name for the object that an event claims to have measured:
//
//   - for a UEFI_IMAGE_LOAD_EVENT (TCG PC Client Platform Firmware Profile), the file name or else
//     the device path
//   - for printable text, the text itself
//   - for data that cannot be parsed, ""
func describeEventData(data []byte) string {
	c := &cursor{rest: data}
	c.take(8 + 8 + 8) // skip the image's location, length and link-time address
	path := c.take(c.uint64())
	if c.truncated {
		return sanitizeASCII(data)
	}
	return describeDevicePath(path)
}

// describeDevicePath returns a readable name for an EFI_DEVICE_PATH_PROTOCOL (UEFI, "Device Path
// Nodes").
func describeDevicePath(path []byte) string {
	var fileParts, nodes []string
	networkBootName := ""
	c := &cursor{rest: path}
	for range maxNodes {
		kind := c.uint16()
		length := c.uint16()
		if c.truncated || length < 4 || kind&0xff == endType {
			break
		}
		body := c.take(uint64(length) - 4)
		if c.truncated {
			break
		}
		if kind == filePathNode {
			fileParts = append(fileParts, strings.Trim(decodeFilePath(body), "/"))
			continue
		}
		if description := networkBootNames[kind]; description != "" {
			networkBootName = description
		}
		nodes = append(nodes, formatNode(kind, body))
	}
	if fileParts != nil {
		return truncateName("/" + strings.Join(fileParts, "/"))
	}
	if networkBootName != "" {
		return networkBootName
	}
	return truncateName(strings.Join(nodes, "/"))
}

// networkBootNames maps the kinds of device path nodes that indicate a network boot to a component
// name. The last such node in a path determines the name. The names omit addresses, so that all
// machines of a fleet report the same name.
var networkBootNames = map[uint16]string{
	0x0b03: "network boot", // MAC address node
	0x0c03: "network boot over IPv4",
	0x0d03: "network boot over IPv6",
	0x1803: "network boot over HTTP",
}

// Device path node kinds. The low byte is the type and the high byte is the subtype.
const (
	pciNode            = 0x0101
	acpiNode           = 0x0102
	filePathNode       = 0x0404
	firmwareFileNode   = 0x0604
	firmwareVolumeNode = 0x0704
	offsetNode         = 0x0804
	endType            = 0x7f
)

func formatNode(kind uint16, body []byte) string {
	c := &cursor{rest: body}
	text := ""
	switch kind {
	case pciNode:
		function := c.take(1)
		device := c.take(1)
		if !c.truncated {
			text = fmt.Sprintf("Pci(%#x,%#x)", device[0], function[0])
		}
	case acpiNode:
		text = formatACPINode(c.uint32(), c.uint32())
	case firmwareFileNode:
		text = "FvFile(" + formatGUID(c.take(16)) + ")"
	case firmwareVolumeNode:
		text = "Fv(" + formatGUID(c.take(16)) + ")"
	case offsetNode:
		c.take(4)
		text = fmt.Sprintf("Offset(%#x,%#x)", c.uint64(), c.uint64())
	}
	if text == "" || c.truncated {
		return fmt.Sprintf("Path(%d,%d)", kind&0xff, kind>>8)
	}
	return text
}

// formatACPINode formats an ACPI device path node. The hardware ID PNP0A03 denotes a PCI root
// bridge.
func formatACPINode(hid, uid uint32) string {
	if hid == 0x0a0341d0 {
		return fmt.Sprintf("PciRoot(%#x)", uid)
	}
	return fmt.Sprintf("Acpi(%#x,%#x)", hid, uid)
}

func formatGUID(b []byte) string {
	if len(b) != 16 {
		return ""
	}
	return fmt.Sprintf("%08x-%04x-%04x-%x-%x", binary.LittleEndian.Uint32(b),
		binary.LittleEndian.Uint16(b[4:]), binary.LittleEndian.Uint16(b[6:]), b[8:10], b[10:])
}

// decodeFilePath converts a UTF-16 path to printable ASCII and replaces backslashes with slashes.
// It stops as soon as the result exceeds MaxName.
func decodeFilePath(body []byte) string {
	var text strings.Builder
	for len(body) >= 2 && text.Len() <= MaxName {
		unit := binary.LittleEndian.Uint16(body)
		if unit == 0 {
			break
		}
		writePrintable(&text, unit)
		body = body[2:]
	}
	return text.String()
}

// sanitizeASCII escapes and truncates data for use as a component name. It returns "" unless data
// is ASCII text, such as the description of a firmware action.
func sanitizeASCII(data []byte) string {
	data = bytes.TrimRight(data, "\x00")
	var text strings.Builder
	for _, b := range data[:min(len(data), MaxName+1)] {
		if b < ' ' || b > '~' {
			return ""
		}
		writePrintable(&text, uint16(b))
	}
	return truncateName(text.String())
}

// safePunctuation lists the punctuation that is not escaped in a component name. The colon is
// excluded, so that a name cannot pose as part of the surrounding message.
const safePunctuation = " ._-+~@=(),/"

func writePrintable(text *strings.Builder, unit uint16) {
	switch {
	case unit == '\\':
		text.WriteByte('/')
	case unit > '~':
		fmt.Fprintf(text, "\\u%04x", unit)
	case unit >= '0' && unit <= '9', unit|0x20 >= 'a' && unit|0x20 <= 'z', strings.IndexByte(safePunctuation, byte(unit)) >= 0:
		text.WriteByte(byte(unit))
	default:
		fmt.Fprintf(text, "\\x%02x", unit)
	}
}

func truncateName(text string) string {
	if len(text) > MaxName {
		return text[:MaxName-3] + "..."
	}
	return text
}
