// SPDX-License-Identifier: Apache-2.0

// Package ekservice downloads endorsement key (EK) certificates from the web services of AMD and
// Intel, whose firmware TPMs do not always store them. Only "omen apply" uses it, on the operator's
// machine. Call [NewRequest] and then [Request.Do].
//
// The package contacts only its built-in addresses. A host supplies only the public key, whose hash
// becomes the last segment of the URL path. Redirects are not followed. The caller must verify the
// certificate, because this package does not.
package ekservice
