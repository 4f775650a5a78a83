// SPDX-License-Identifier: Apache-2.0

// Package ekservice downloads endorsement key (EK) certificates from the web services of AMD and
// Intel, whose firmware TPMs do not always store them. Only omen apply uses it, on the operator's
// machine.
//
// The package contacts only its built-in addresses: a host supplies nothing but the public key,
// whose hash becomes the last part of the path. It follows no redirect. It does not verify the
// certificate; the caller must.
package ekservice
