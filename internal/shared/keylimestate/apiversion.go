// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"fmt"
	"slices"
)

// CheckVerifierAPI returns an error if a verifier with the given current API version is too old for
// the controller to add agents to it.
func CheckVerifierAPI(version string, push bool) error {
	// Keylime 7.12 has named measured boot policies and /verify/identity, and 7.14 has push mode.
	required, release := []int{2, 3}, "7.12.2"
	if push {
		required, release = []int{2, 5}, "7.14.2"
	}
	var major, minor int
	if _, err := fmt.Sscanf(version, "%d.%d", &major, &minor); err != nil || slices.Compare([]int{major, minor}, required) < 0 {
		return fmt.Errorf("attest needs Keylime %s or later, but the verifier has the older API version %q", release, version)
	}
	return nil
}
