// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"bytes"
	"fmt"
)

// Unmeasured checks whether values are unusable as evidence of what a machine booted. If so, it
// returns the reason and a hint for the operator. Otherwise both results are empty.
//
// An empty values slice represents a TPM on which the bank is not active. Such a TPM's quote covers
// no PCR.
func (s Selection) Unmeasured(values [][]byte) (reason, hint string) {
	switch {
	case len(values) == 0:
		return "the TPM's " + s.Bank + " PCR bank is not active", ActivateBankHint(s.Bank)
	case s.firmwarePCRsAreReset(values):
		return "the firmware's PCRs in the " + s.Bank + " bank were all zero when the operating system started, so the firmware measures nothing or uses only the SHA-1 bank",
			"enable measured boot with " + s.Bank + " in the firmware setup (TPM on, UEFI, no legacy boot), or update the firmware"
	}
	return "", ""
}

// ActivateBankHint returns the hint for a PCR bank that is not active. Many machines ship with only the
// SHA-1 bank active.
func ActivateBankHint(bank string) string {
	return fmt.Sprintf("the %s bank must be active, which is a setting of the firmware (on Dell: TPM 2.0 algorithm selection). "+
		"A disk key that is sealed to another bank stops working if that bank is turned off", bank)
}

// firmwarePCRsAreReset reports whether all firmware PCRs (0 to 7) in values still have their reset
// value. It returns false if values contains no firmware PCR.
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

// isResetValue reports whether value is a PCR's reset value, optionally extended with
// [OSSeparator]. The separator is allowed because systemd also extends banks that the firmware does
// not use.
//
// A reset value is all zeros, except that its last byte may be 0 to 4. In PCR 0, that byte holds
// the locality of TPM2_Startup (TPM 2.0 Part 3, 9.3).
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
