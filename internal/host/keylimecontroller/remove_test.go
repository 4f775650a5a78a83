// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import "testing"

// DONE means that OpenBao forgets the removal, so that no later poll tries again.
func TestRemovalDeletesOnlyTheRemovedMachine(t *testing.T) {
	checkOutcomes(t, map[string]string{
		"removed":                         "DELETE UNREGISTER DONE",
		"removed absent":                  "UNREGISTER DONE",
		"removed then-absent":             "DELETE UNREGISTER DONE",
		"removed unregistered":            "DELETE DONE",
		"removed db-takes-uuid":           "DELETE DONE",
		"removed db-replaces-agent":       "DONE",
		"removed no-marker":               "DONE",
		"removed agent-unreadable":        "",
		"removed delete-fails":            "DELETE",
		"removed registration-unreadable": "DELETE",
		"removed unregister-fails":        "DELETE UNREGISTER",
	})
}
