// SPDX-License-Identifier: Apache-2.0

package eventlog

import (
	"bytes"
	"encoding/binary"
)

// Component is code that ran before the operating system, such as an option ROM,
// a boot loader or a kernel: something that was measured into PCR 2 or 4. The
// digest is of the image (for PE images the Authenticode digest) in the log's
// bank.
type Component struct {
	Event  int    // index of the event
	PCR    int    // 2: drivers and option ROMs; 4: boot loaders and what they start
	Digest []byte // a part of the raw log
	// Loader says that an image in PCR 2 was started as boot loaders are: behind the PCR's
	// separator, before which firmware starts drivers and option ROMs. Some firmware takes a
	// disk for a device with an option ROM.
	Loader bool
	// Name is a remark: the host's word for where the code came from, in printable
	// ASCII of at most MaxName bytes. Empty when there is none.
	Name string
}

// Components lists what was measured into PCRs 2 and 4, as far as they are
// covered, in the order of the log, up to a limit; more says that there were
// more. Everything is a component that is not the digest of well-known data or of
// a partition table, whatever type it claims to be: a boot loader cannot hide
// behind another type.
func (p *Proven) Components(limit int) (components []Component, more bool) {
	nonCode, separators := p.log.bank.nonCodeDigests(), p.log.bank.separatorDigests()
	var previous, e Event
	pastSeparator := false
	for next := range p.log.Events() {
		previous, e = e, next
		if !e.Extends() || e.PCR != 2 && e.PCR != 4 || !p.Covers(e.PCR) {
			continue
		}
		pastSeparator = pastSeparator || e.PCR == 2 && separators.contains(e.Digest)
		if nonCode.contains(e.Digest) || isPartitionTable(e.Data) && p.log.bank.digestMatches(e.Data, e.Digest) {
			continue
		}
		if len(components) == limit {
			return components, true
		}
		components = append(components, Component{
			Event: e.Index, PCR: e.PCR, Digest: e.Digest, Loader: e.PCR == 2 && pastSeparator, Name: componentName(e, previous),
		})
	}
	return components, false
}

// isPartitionTable recognises a UEFI_GPT_DATA: the header of a GUID partition table, and its
// entries (TCG PC Client Platform Firmware Profile, "EV_EFI_GPT_EVENT"). No program has this
// form: images begin with MZ.
func isPartitionTable(data []byte) bool {
	const headerSize, entrySize = 92 + 8, 128
	return bytes.HasPrefix(data, []byte("EFI PART")) && len(data) >= headerSize &&
		binary.LittleEndian.Uint64(data[headerSize-8:]) == uint64(len(data)-headerSize)/entrySize && (len(data)-headerSize)%entrySize == 0
}

// componentName is the name of a component. A kernel that GRUB started is an image in memory
// without one: its file was measured just before, into PCR 9 or, by older versions, 8. A
// command line there is that of the image before it.
func componentName(e, previous Event) string {
	name := describeEventData(e.Data)
	previousIsFileName := previous.PCR == 9 || previous.PCR == 8 && !bytes.Contains(previous.Data, []byte("cmdline"))
	if name == "" && e.PCR == 4 && previousIsFileName {
		return sanitizeASCII(previous.Data)
	}
	return name
}
