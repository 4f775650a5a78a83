// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import "testing"

func TestStalledAgentIsNotDeleted(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"retrying":              "unreachable",
		"retrying poll removed": "DELETE UNREGISTER DONE",
		"retrying poll minutes-later new-settings":  "unreachable stalled",
		"retrying poll minutes-later machine-down":  "unreachable",
		"retrying poll minutes-later passes":        "attested",
		"retrying was-stalled new-settings":         "unreachable stalled",
		"retrying was-stalled by-hand verify-fails": "unreachable unverified",

		// The verifier still polls an agent that has switched to mTLS, but cannot connect.
		"retrying was-stalled no-marker was-plain new-settings": "pending DELETE ADD",
	})
}
