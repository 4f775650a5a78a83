// SPDX-License-Identifier: Apache-2.0

// Package runtimepolicy creates, extends, checks, exports and imports Keylime runtime policies for
// "omen runtime-policy".
//
// It takes programs only from the sources that an operator passes: images, directories, tar archives, package
// files and lists of checksums. Package allowlist encodes the policy, and package keylimetenant stores it in the
// verifier. It never fetches a digest from an attested host, because a compromised host would report its own malware.
//
// Start reading at [Create], [Allow], [Check] and [Export].
package runtimepolicy
