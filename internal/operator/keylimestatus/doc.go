// SPDX-License-Identifier: Apache-2.0

// Package keylimestatus explains the Keylime records in OpenBao to an operator: whether a host is
// attested, why it is not, and what to do about that. The plan and the status commands share these texts.
//
// Start with [Attestations.ForHost].
package keylimestatus
