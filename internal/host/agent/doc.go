// SPDX-License-Identifier: Apache-2.0

// Package agent does the job of a host in three steps, which package daemon repeats:
//
//   - state.go reads the [State] of the host. Status, doctor, metrics and alarms show that value.
//   - due.go compares it with what is wanted, and returns the reasons for the next renewal.
//   - renew.go takes the reasons. It makes keys (keys.go), logs in (prove.go), has the keys
//     signed (sign.go) and installs the certificates (deploy.go).
//
// report.go tells OpenBao what the State is, after a renewal and at each check-in (checkin.go).
//
// secret.go keeps secrets as files, with the logins of renewals and check-ins. Their sealed copies
// (secretcopy.go) bring them back after a reboot. A secret never fails a renewal or another secret.
//
// No installed file changes before every reply has been judged. The package keeps no token,
// and the [Record] of past renewals never decides when a certificate is renewed.
package agent
