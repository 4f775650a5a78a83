// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"bytes"
	"fmt"
)

// Unmeasured says why PCR values do not show what a machine booted, and what to do about it;
// why is "" where they do. No values are those of a TPM without the bank: its quote covers
// no PCR.
func (s Selection) Unmeasured(values [][]byte) (reason, hint string) {
	switch {
	case len(values) == 0:
		return "the TPM's " + s.Bank + " PCR bank is not active", ActivateBank(s.Bank)
	case s.firmwarePCRsAreReset(values):
		return "the firmware's PCRs in the " + s.Bank + " bank were all zero when it started the operating system: it measures nothing, or into the SHA-1 bank only",
			"enable measured boot with " + s.Bank + " in the firmware's setup (TPM on, UEFI, no legacy boot), or update the firmware"
	}
	return "", ""
}

// ActivateBank says how a machine gets a PCR bank: many are delivered with SHA-1 alone.
func ActivateBank(bank string) string {
	return fmt.Sprintf("activate %[1]s in the firmware's setup (on Dell: TPM 2.0 algorithm selection), or run "+
		"tpm2_pcrallocate %[1]s:all+sha1:none and reboot", bank)
}

// firmwarePCRsAreReset reports whether the firmware has extended none of the selected PCRs among 0 to 7.
func (s Selection) firmwarePCRsAreReset(values [][]byte) bool {
	numReset := 0
	for i, pcr := range s.PCRs {
		if pcr > 7 || i >= len(values) || len(values[i]) == 0 {
			continue
		}
		if !s.isResetValue(values[i]) {
			return false
		}
		numReset++
	}
	return numReset > 0
}

// isResetValue reports whether a PCR has its reset value, with or without [OSSeparator]: systemd
// also extends a bank that the firmware leaves out. The last byte of PCR 0 starts as the locality
// of TPM2_Startup, 0 to 4 (TPM 2.0 Part 3, 9.3).
func (s Selection) isResetValue(value []byte) bool {
	last := len(value) - 1
	if len(bytes.Trim(value[:last], "\x00")) == 0 {
		return true
	}
	reset := make([]byte, len(value))
	for locality := range byte(5) {
		reset[last] = locality
		if bytes.Equal(value, s.WithOSSeparator(reset)) {
			return true
		}
	}
	return false
}
