// SPDX-License-Identifier: Apache-2.0

package diskspace

import "testing"

func TestSpaceIsLowOnlyBelowBothLimits(t *testing.T) {
	for space, want := range map[Space]bool{
		{Free: 0.9e9, Total: 10e9}: true,
		{Free: 0, Total: 1e6}:      true,
		{Free: 1e9, Total: 1000e9}: false,
		{Free: 0.1e9, Total: 1e9}:  false,
		{}:                         false, // a file system without a size
	} {
		if got := space.IsLow(); got != want {
			t.Errorf("%+v: got %t", space, got)
		}
	}
}
