// SPDX-License-Identifier: Apache-2.0

// Package runtimepolicy creates and extends Keylime runtime policies for "omen runtime-policy".
//
// The package only lists the programs in trusted images and package files. Keylime's own tools do
// the rest: keylime-policy builds the policy, and keylime_tenant stores it in the verifier. No
// digest ever comes from an attested host, because a compromised host would report its own malware.
//
// Start reading at [Create] and [Add] in policy.go.
package runtimepolicy
