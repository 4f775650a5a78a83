// SPDX-License-Identifier: Apache-2.0

package attest

// OSSeparator is the word that systemd 261 and later measures from the initrd, to mark the end
// of the firmware's measurements (systemd-pcrosseparator.service). systemd extends every active
// bank with that bank's hash of the word. The firmware's event log does not have the event.
const OSSeparator = "os-separator"

// HasOSSeparator reports whether systemd extends a PCR with [OSSeparator]: 0 to 7, 9, and 12 to 14.
func HasOSSeparator(pcr int) bool {
	return pcr >= 0 && pcr <= 7 || pcr == 9 || pcr >= 12 && pcr <= 14
}

// WithOSSeparator returns what a PCR value of the selection's bank becomes when it is extended
// with [OSSeparator].
func (s Selection) WithOSSeparator(value []byte) []byte {
	separatorHash := s.Hash().New()
	separatorHash.Write([]byte(OSSeparator))
	extended := s.Hash().New()
	extended.Write(value)
	extended.Write(separatorHash.Sum(nil))
	return extended.Sum(nil)
}
