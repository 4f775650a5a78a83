// SPDX-License-Identifier: Apache-2.0

// Package allowlist models Keylime's runtime policies: the programs of a package, the policy's JSON, and
// the comparison with an IMA log. "omen runtime-policy" and the Keylime controller both build on it.
//
// No digest may come from an attested host, because a compromised host would report its own malware. A
// [Comparison] therefore has no digests.
//
// Start reading at [ReadDeb], [Policy] and [Compare].
package allowlist
