// SPDX-License-Identifier: Apache-2.0

// Package autounseal has the TPM of a machine keep the key shares of its OpenBao, and enters them
// whenever OpenBao starts. OpenBao's seal stays as it is, so the shares on paper still work.
//
// It never writes a share in the clear, never sends one to a listener that it has not verified to
// be OpenBao's, and never replaces kept shares before the new ones have opened OpenBao.
// It enters a set of shares once: a second attempt would mix with what people type meanwhile.
package autounseal
