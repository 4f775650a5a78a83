// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"crypto/sha256"
	"encoding/binary"
	"math"
	"time"
)

// RenewAt returns the time at which a certificate should be renewed. That is after two thirds of
// its lifetime, which leaves one third for retries. If notAfter precedes notBefore, it returns
// notBefore.
func RenewAt(notBefore, notAfter time.Time) time.Time {
	lifetime := notAfter.Sub(notBefore)
	if lifetime < 0 {
		return notBefore
	}
	return notBefore.Add(lifetime / 3 * 2)
}

// RenewalJitter returns how long before [RenewAt] a certificate should be renewed, up to a twelfth
// of its lifetime. After an outage, all hosts renew at once, and the jitter spreads out their later
// renewals. For a one-day certificate, the spread is two hours.
//
// The jitter is derived from the serial number, so it is constant for a certificate, and
// unpredictable without that number.
func RenewalJitter(notBefore, notAfter time.Time, serial string) time.Duration {
	sum := sha256.Sum256([]byte(serial))
	fraction := float64(binary.BigEndian.Uint32(sum[:])) / math.MaxUint32
	return time.Duration(fraction * float64(max(notAfter.Sub(notBefore), 0)) / 12)
}
