// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
)

// maxReadsByName is the number of hosts up to which reading by name is preferred to listing the fleet.
const maxReadsByName = 16

// A selection names the hosts whose objects are read.
type selection struct {
	names        []string
	isFleet      bool // whether to use OpenBao's lists even for a few hosts
	alwaysSearch bool // whether to search the certificate store even if the reports suffice

	knownRoles map[string]*pkirole.Role // roles that need not be read again if they are listed, keyed by path
}

func selectHosts(hosts []*Host) (s selection) {
	for _, h := range hosts {
		s.names = append(s.names, h.Name)
	}
	return s
}

func selectFleet(hosts []*Host) selection {
	return selection{names: selectHosts(hosts).names, isFleet: true}
}

func (s selection) readsByName() bool { return !s.isFleet && len(s.names) <= maxReadsByName }

// readRoles reads the PKI roles that are named after the selected hosts. Some may be the site's.
func (s selection) readRoles(bao *openbao.Client, mounts []string) []*pkirole.Role {
	if s.readsByName() {
		return slices.Concat(openbao.ParallelMap(s.names, func(host string) []*pkirole.Role { return bao.HostRoles(mounts, host) })...)
	}
	isSelected := map[string]bool{}
	for _, name := range s.names {
		isSelected[name] = true
	}
	return bao.RolesWithKnown(mounts, func(host string) bool { return isSelected[host] }, s.knownRoles)
}

// readPolicies reads at least the policies of the selected hosts. The permission to list all policies
// is enough.
func (s selection) readPolicies(bao *openbao.Client) (texts map[string]string) {
	if s.readsByName() && bao.IfAllowed(func(bao *openbao.Client) { texts = bao.PoliciesOf(s.names) }) {
		return texts
	}
	return bao.HostPolicies()
}
