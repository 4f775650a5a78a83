// SPDX-License-Identifier: Apache-2.0

// Package alarm computes how urgently an expiring certificate needs attention. The thresholds are
// fractions of the certificate's lifetime, so they work for one-day and three-month certificates
// alike. Start reading at [CertificateLevel].
//
// The package only compares the times that it is given. It does not read the clock or send
// notifications.
package alarm
