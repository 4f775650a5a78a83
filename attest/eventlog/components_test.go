// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"encoding/binary"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestComponentsAreIdentifiedByDigest(t *testing.T) {
	for _, tt := range []struct {
		name  string
		event testEvent
		found bool
	}{
		{"unknown type", measuredEvent(4, 0xdeadbeef, "x"), true},
		{"type of a separator", testEvent{pcr: 4, eventType: 4, digests: measuredEvent(4, 4, "code").digests, data: []byte(separatorZeros)}, true},
		{"separator that says error", measuredEvent(4, 4, "\x01\x00\x00\x00"), true},
		{"unknown action", measuredEvent(4, 0x80000007, "Calling something"), true},
		{"in PCR 2", measuredEvent(2, 0x80000004, "rom"), true},
		{"separator", measuredEvent(4, 4, separatorZeros), false},
		{"separator under another type and data", testEvent{pcr: 4, eventType: 0x80000003, digests: measuredEvent(4, 4, separatorZeros).digests, data: []byte("shim")}, false},
		{"boot option", measuredEvent(4, 0x80000007, "Calling EFI Application from Boot Option"), false},
		{"boot option returned", measuredEvent(4, 0x80000007, "Returning from EFI Application from Boot Option"), false},
		{"partition table", measuredEvent(2, 0x80000006, partitionTable(2, 2)), false},
		{"partition table under another type", measuredEvent(4, 0x80000003, partitionTable(1, 1)), false},
		{"partition table that was not measured", testEvent{pcr: 4, eventType: 0x80000006, digests: measuredEvent(4, 4, "MZ code").digests, data: []byte(partitionTable(2, 2))}, true},
		{"partition table with something behind it", measuredEvent(4, 0x80000006, partitionTable(2, 2)+"code"), true},
		{"partition table that says fewer entries", measuredEvent(4, 0x80000006, partitionTable(1, 2)), true},
		{"code that begins like one", measuredEvent(4, 0x80000006, "EFI PART"), true},
		{"in PCR 0", measuredEvent(0, 1, "x"), false},
		{"in PCR 8", measuredEvent(8, 0xd, "grub_cmd"), false},
		{"not extended", testEvent{pcr: 4, eventType: evNoAction, digests: measuredEvent(4, 4, "x").digests}, false},
	} {
		for _, bank := range []string{"sha256", "sha384"} {
			l := decodeTestLog(t, readLog(t, rhel8))
			original, _ := mustVerify(t, l.bytes(), bank).Components(100)
			l.events = append(l.events, tt.event)
			got, more := mustVerify(t, l.bytes(), bank).Components(100)
			if found := len(got) > len(original); found != tt.found || more {
				t.Errorf("%s in %s: found %v", tt.name, bank, found)
			}
		}
	}
}

// partitionTable returns a UEFI_GPT_DATA whose declared number of entries may differ from its
// actual number.
func partitionTable(declared, actual int) string {
	data := binary.LittleEndian.AppendUint64(append([]byte("EFI PART"), make([]byte, 84)...), uint64(declared))
	return string(append(data, make([]byte, 128*actual)...))
}

// TestImageAfterPCR2SeparatorIsLoader checks that an image measured after PCR 2's separator counts
// as a boot loader, not as an option ROM. A host cannot forge the order of events, because
// reordering them changes the PCR's value.
func TestImageAfterPCR2SeparatorIsLoader(t *testing.T) {
	for name, want := range map[string][]bool{
		"dstack-intel-tdx":      {true, true},
		"ubuntu-2204-intel-tdx": {true, false}, // the second component is in PCR 4
		rhel8:                   {false, false, false},
	} {
		components, _ := mustVerify(t, readLog(t, name), "sha256").Components(10)
		for i, c := range components {
			if len(components) != len(want) || c.Loader != want[i] {
				t.Errorf("%s: %+v, want %v", name, components, want)
			}
		}
	}
	l := decodeTestLog(t, readLog(t, rhel8))
	l.events = append([]testEvent{measuredEvent(2, 0x80000004, "an option ROM")}, l.events...)
	if components, _ := mustVerify(t, l.bytes(), "sha256").Components(10); len(components) != 4 || components[0].Loader {
		t.Errorf("%+v", components)
	}
}

// GRUB starts the kernel as an unnamed in-memory image. Just before that, it measures the kernel's
// file into PCR 9, or into PCR 8 in older versions.
func TestKernelNameFromGRUBEvent(t *testing.T) {
	image := measuredEvent(4, 0x80000003, string(make([]byte, 32)))
	shim := measuredEvent(4, 0x80000003, string(imageLoadEvent(devicePathNode(4, 4, utf16le("shim.efi")))))
	const name = "/vmlinuz-6.1.0"
	for _, tt := range []struct {
		name   string
		events []testEvent
		want   string
	}{
		{"PCR 9", []testEvent{measuredEvent(9, 0xd, name+"\x00"), image}, name},
		{"PCR 8", []testEvent{measuredEvent(8, 0xd, name), image}, name},
		{"a command line", []testEvent{measuredEvent(8, 0xd, "kernel_cmdline: quiet"), image}, ""},
		{"a command", []testEvent{measuredEvent(8, 0xd, "grub_cmd: linux /vmlinuz password=secret"), image}, ""},
		{"PCR 14", []testEvent{measuredEvent(14, 0xd, "MokList"), image}, ""},
		{"something between", []testEvent{measuredEvent(9, 0xd, name), measuredEvent(5, 5, "x"), image}, ""},
		{"a name of its own", []testEvent{measuredEvent(9, 0xd, name), shim}, "/shim.efi"},
		{"in PCR 2", []testEvent{measuredEvent(9, 0xd, name), measuredEvent(2, 0x80000004, string(make([]byte, 32)))}, ""},
		{"no text", []testEvent{measuredEvent(9, 0xd, "\x07"), image}, ""},
	} {
		l := decodeTestLog(t, readLog(t, rhel8))
		l.events = append(l.events, tt.events...)
		got, _ := mustVerify(t, l.bytes(), "sha256").Components(100)
		if name := got[len(got)-1].Name; name != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, name, tt.want)
		}
	}
}

func TestComponentsLimit(t *testing.T) {
	verified := mustVerify(t, readLog(t, rhel8), "sha256") // this log has three components
	for limit, want := range map[int]struct {
		n    int
		more bool
	}{0: {0, true}, 2: {2, true}, 3: {3, false}, 64: {3, false}} {
		if got, more := verified.Components(limit); len(got) != want.n || more != want.more {
			t.Errorf("limit %d: %d, %v", limit, len(got), more)
		}
	}
}

// TestUnquotedPCRsAreIgnored checks that neither a Secure Boot state nor components are reported
// for PCRs that the quote does not cover.
func TestUnquotedPCRsAreIgnored(t *testing.T) {
	l := mustParse(t, readLog(t, rhel8), "sha256")
	pcrs := []int{0, 5, 8}
	verified, err := l.Verify(attest.Selection{Bank: "sha256", PCRs: pcrs}, replayValues(l, pcrs))
	must.OK(t, err)
	wantSecureBoot(t, verified.SecureBoot(), SecureBootUnknown, "PCR 7 is not quoted", 0)
	if c, more := verified.Components(64); len(c) != 0 || more {
		t.Error(c, more)
	}
}

// imageLoadEvent returns a UEFI_IMAGE_LOAD_EVENT whose device path consists of nodes.
func imageLoadEvent(nodes ...string) []byte {
	path := strings.Join(nodes, "")
	b := binary.LittleEndian.AppendUint64(make([]byte, 24), uint64(len(path)))
	return append(b, path...)
}

func devicePathNode(kind, subtype byte, body string) string {
	return string(binary.LittleEndian.AppendUint16([]byte{kind, subtype}, uint16(4+len(body)))) + body
}

func TestDescribeEventData(t *testing.T) {
	fileNode := func(name string) string { return devicePathNode(4, 4, utf16le(name)+"\x00\x00") }
	pci := devicePathNode(1, 1, "\x02\x1f")
	end := devicePathNode(0x7f, 0xff, "")
	longName := strings.Repeat("a", 400)
	for _, tt := range []struct {
		name string
		data []byte
		want string
	}{
		{"none", nil, ""},
		{"zeros", make([]byte, 32), ""},
		{"file", imageLoadEvent(pci, fileNode(`\EFI\debian\shimx64.efi`), end), "/EFI/debian/shimx64.efi"},
		{"file in two nodes", imageLoadEvent(fileNode(`\EFI\x`), fileNode("grubx64.efi"), end), "/EFI/x/grubx64.efi"},
		{"no end", imageLoadEvent(fileNode("a.efi")), "/a.efi"},
		{"option ROM", imageLoadEvent(devicePathNode(2, 1, "\xd0\x41\x03\x0a\x01\x00\x00\x00"), pci,
			devicePathNode(4, 8, strings.Repeat("\x00", 4)+"\x50\xf2"+strings.Repeat("\x00", 14)), end),
			"PciRoot(0x1)/Pci(0x1f,0x2)/Offset(0xf250,0x0)"},
		{"other ACPI", imageLoadEvent(devicePathNode(2, 1, "\x01\x00\x00\x00\x02\x00\x00\x00"), end), "Acpi(0x1,0x2)"},
		{"firmware file", imageLoadEvent(devicePathNode(4, 6, imageSecurityDatabaseGUID), end), "FvFile(d719b2cb-3d3a-4596-a3bc-dad00e67656f)"},
		{"node too short for its kind", imageLoadEvent(devicePathNode(1, 1, "\x02"), end), "Path(1,1)"},
		{"network", imageLoadEvent(pci, devicePathNode(3, 11, strings.Repeat("\x0c", 33)), end), "network boot"},
		{"network, IPv4", imageLoadEvent(pci, devicePathNode(3, 11, strings.Repeat("\x0c", 33)), devicePathNode(3, 12, strings.Repeat("\x00", 23)), end), "network boot over IPv4"},
		{"network, IPv6", imageLoadEvent(devicePathNode(3, 11, ""), devicePathNode(3, 13, ""), end), "network boot over IPv6"},
		{"network, HTTP", imageLoadEvent(devicePathNode(3, 11, ""), devicePathNode(3, 12, ""), devicePathNode(3, 24, "http://boot/x.efi"), end), "network boot over HTTP"},
		{"file from the network", imageLoadEvent(devicePathNode(3, 11, ""), fileNode("x.efi"), end), "/x.efi"},
		{"unknown node", imageLoadEvent(devicePathNode(9, 7, "xyz"), end), "Path(9,7)"},
		{"node length of zero", imageLoadEvent("\x04\x04\x00\x00"), ""},
		{"node length lies", imageLoadEvent("\x04\x04\xff\xff\x41\x00"), ""},
		{"path length lies", append(make([]byte, 24), "\xff\xff\xff\xff\xff\xff\xff\xff"...), ""},
		{"terminal escapes", imageLoadEvent(fileNode("\x1b[2J\x07\u202e\x7f<b>\"'`$(x): ok\n"), end), `/\x1b\x5b2J\x07\u202e\u007f\x3cb\x3e\x22\x27\x60\x24(x)\x3a ok\x0a`},
		{"long", imageLoadEvent(fileNode(longName), end), "/" + longName[:MaxName-4] + "..."},
		{"long escapes", imageLoadEvent(fileNode(strings.Repeat("\n", 90)), end), "/" + strings.Repeat(`\x0a`, 23) + "..."},
		{"text", []byte("Calling something\x00"), "Calling something"},
		{"text that looks like ours", []byte("a: digest"), `a\x3a digest`},
		{"long text", []byte(longName), longName[:MaxName-3] + "..."},
		{"no text", []byte("bell\x07"), ""},
	} {
		if got := describeEventData(tt.data); got != tt.want || len(got) > MaxName {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}
