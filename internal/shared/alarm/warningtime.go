// SPDX-License-Identifier: Apache-2.0

package alarm

import "time"

// WarningTime returns when [CertificateLevel] reaches [Warning].
func WarningTime(notBefore, notAfter time.Time) time.Time {
	return notAfter.Add(-notAfter.Sub(notBefore) / warningDivisor)
}
