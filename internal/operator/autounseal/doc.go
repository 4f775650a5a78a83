// SPDX-License-Identifier: Apache-2.0

// Package autounseal seals OpenBao's key shares to the local TPM, and submits them whenever OpenBao
// starts. It does not change OpenBao's seal configuration, so the operators' own copies of the
// shares still work.
//
// Start with [Machine.Prepare] and [Setup.StoreShares], which set up auto-unseal, and
// [Machine.Unseal], which omen-auto-unseal.service runs at each start.
//
// The package never writes a share to disk in plaintext, never sends a share to a listener that it
// has not verified to be OpenBao's, and never replaces the stored shares before the new shares have
// unsealed OpenBao. It submits a set of shares only once, because a second attempt could mix with
// shares that operators enter in the meantime.
package autounseal
