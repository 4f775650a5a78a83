// SPDX-License-Identifier: Apache-2.0

package compat_test

import "testing"

// TestNamesOfV03 is TestNames for the packages and names that were added after the first release.
func TestNamesOfV03(t *testing.T) {
	if output, err := elsewhere(t, "./names-v0.3"); err != nil {
		t.Errorf("%v\n%s", err, output)
	}
}
