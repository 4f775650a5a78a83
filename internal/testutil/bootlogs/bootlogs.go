// SPDX-License-Identifier: Apache-2.0

// Package bootlogs holds the event logs of one virtual machine through routine and unwanted changes.
// The machine is Debian 12 under QEMU with OVMF 2022.11, Microsoft's keys, shim 16.1 and GRUB 2.06.
// The division into routine and unwanted boots is model-labelled.
//
// The logs named uki-* come from a Debian 13 guest that starts a unified kernel image with
// systemd-boot 257 or GRUB. The log systemd-boot is uki-first with a constructed boot entry.
package bootlogs

import (
	"embed"
	"encoding/binary"
	"encoding/json"
	"slices"
	"testing"

	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/testutil/must"
)

//go:embed testdata/*.bin testdata/records-v0.json
var files embed.FS

// First names the boot from which the other boots differ.
const First = "first"

// Routine returns the names of the boots that must need no operator.
func Routine() []string {
	return []string{"reboot", "reboot-again", "new-initrd", "new-kernel", "dbx-update", "db-2023", "second-disk", "grown-partition"}
}

// Unwanted maps the names of the boots that must be refused to a part of the reason.
func Unwanted() map[string]string {
	return map[string]string{
		"rescue-shell":                   `kernel command line: added "rw init=/bin/bash"`,
		"new-option":                     `kernel command line: added "nosmt"`, // an edited copy of rescue-shell
		"secure-boot-off":                "Secure Boot is off",
		"shim-validation-off":            "shim does not verify signatures",
		"shim-validation-off-new-kernel": "shim does not verify signatures",
		"new-signer":                     `new signer "Example local key"`,
		"uki":                            "no longer measures the kernel command line",
	}
}

// Read returns a copy of the event log of a boot. The log has only the SHA-256 bank.
func Read(t testing.TB, name string) []byte {
	t.Helper()
	return must.Get(files.ReadFile("testdata/" + name + ".bin"))(t)
}

// Events returns the events of a boot.
func Events(t testing.TB, name string) []eventlog.Event {
	t.Helper()
	return slices.Collect(must.Get(eventlog.Parse(Read(t, name), "sha256"))(t).Events())
}

// Encode returns an event log with the given events.
func Encode(t testing.TB, events []eventlog.Event) []byte {
	t.Helper()
	const headerSize, sha256Algorithm = 32, 0x000b
	le := binary.LittleEndian
	log := Read(t, First)
	log = log[:headerSize+le.Uint32(log[headerSize-4:])]
	for _, e := range events {
		log = le.AppendUint32(log, uint32(e.PCR))
		log = le.AppendUint32(log, e.Type)
		log = le.AppendUint32(log, 1)
		log = le.AppendUint16(log, sha256Algorithm)
		log = append(log, e.Digest...)
		log = le.AppendUint32(log, uint32(len(e.Data)))
		log = append(log, e.Data...)
	}
	return log
}

// An OldRecord holds the JSON that the plugin of commit ae121921 wrote when it accepted a boot.
type OldRecord struct {
	Policy, Facts json.RawMessage
	ID            string
}

// OldRecords returns the records of version 0, keyed by the name of the boot.
func OldRecords(t testing.TB) (records map[string]OldRecord) {
	t.Helper()
	data := must.Get(files.ReadFile("testdata/records-v0.json"))(t)
	must.OK(t, json.Unmarshal(data, &records))
	return records
}
