// SPDX-License-Identifier: Apache-2.0

package x509util

import "crypto/x509"

// An ExpiredPredecessorError means that a service presents an expired certificate from the files that
// omen-agent manages. Unlike a service with other files, that service can be repaired by a reload.
type ExpiredPredecessorError struct{ x509.CertificateInvalidError }

// Unwrap returns the expiry as crypto/x509 would report it.
func (e ExpiredPredecessorError) Unwrap() error { return e.CertificateInvalidError }
