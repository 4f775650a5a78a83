// SPDX-License-Identifier: Apache-2.0

package compat_test

import "testing"

// TestV03GoAPICompiles is like TestReleasedGoAPICompiles, for the packages and names that were
// added after v0.1.
func TestV03GoAPICompiles(t *testing.T) {
	if output, err := buildExternalModule(t, "./names-v0.3"); err != nil {
		t.Errorf("%v\n%s", err, output)
	}
}
