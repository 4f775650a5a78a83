// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"cmp"
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/loginkey"
)

// LoginKeyOwners maps each required login key to the names of its hosts. Cloned disks share a key, which the
// first of those hosts may keep: a host for which an operator has asked for the key, or else the oldest.
func LoginKeyOwners(hosts map[string]openbao.Host) map[loginkey.Public][]string {
	owners := map[loginkey.Public][]string{}
	for name, h := range hosts {
		if key := h.LoginKey.RequiredKey(); key != "" {
			owners[key] = append(owners[key], name)
		}
	}
	for _, names := range owners {
		slices.SortFunc(names, func(a, b string) int {
			operatorFirst := cmp.Compare(hosts[b].LoginKey.OperatorKey(), hosts[a].LoginKey.OperatorKey())
			oldestFirst := hosts[a].Enrolled.Compare(hosts[b].Enrolled)
			byName := cmp.Compare(a, b)
			return cmp.Or(operatorFirst, oldestFirst, byName)
		})
	}
	return owners
}
