// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/util/termsafe"
)

// SharedTPMHint returns the hint for a machine whose TPM belongs to the enrolled host owner.
func SharedTPMHint(file *fleet.Fleet, owner string) string {
	if !listsHost(file, owner) {
		return unlistedOwnerHint(file, owner)
	}
	return `check tpm, ssh and address of both hosts in the fleet file. A cloned virtual machine needs its own TPM: see "Golden images and clones" in /usr/share/doc/omen/docs/tpms.md`
}

// sharedNameHint returns the hint for a name that the host owner has through a role that the plan cannot change.
func sharedNameHint(file *fleet.Fleet, owner string) string {
	const share = `To let both hosts have the name, list it in "shared"`
	if !listsHost(file, owner) {
		return unlistedOwnerHint(file, owner) + ". " + share
	}
	return "omen does not manage that role, so it cannot move the name. " + share
}

func unlistedOwnerHint(file *fleet.Fleet, owner string) string {
	return fmt.Sprintf(`%s does not list %s. If the host was renamed, add was = %[2]q to its new entry. If it is gone, run "%s"`,
		file.File, owner, termsafe.Command("omen", "remove", owner))
}

func listsHost(file *fleet.Fleet, name string) bool {
	return slices.ContainsFunc(file.Hosts, func(h *fleet.Host) bool { return h.Name == name || h.PreviousName == name })
}
