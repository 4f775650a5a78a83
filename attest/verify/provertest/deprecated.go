// SPDX-License-Identifier: Apache-2.0

package provertest

import "testing"

// Liar is the former name of [FakeTPM].
//
// Deprecated: Use FakeTPM.
type Liar = FakeTPM

// NewLiar is the former name of [NewFakeTPM].
//
// Deprecated: Use NewFakeTPM.
func NewLiar(t testing.TB, v *Vendor) *FakeTPM {
	return NewFakeTPM(t, v)
}
