// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"net"
	"os"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
)

// IsHere reports whether a target is the machine that this program runs on, which has no ssh
// to itself. A port of its own leads somewhere else, as into a virtual machine. What a name
// server says counts for nothing: it could have this machine join as another.
func IsHere(t fleet.Target) bool {
	if t.Port != 0 {
		return false
	}
	if ip := net.ParseIP(t.Host); ip != nil {
		addrs, err := net.InterfaceAddrs()
		return err == nil && slices.ContainsFunc(addrs, func(a net.Addr) bool {
			network, ok := a.(*net.IPNet)
			return ok && network.IP.Equal(ip)
		})
	}
	name, err := os.Hostname()
	return t.Host == "localhost" || err == nil && matchesHostname(name, t.Host)
}

// matchesHostname reports whether a machine with this host name is meant by a name, which may leave out
// the domain.
func matchesHostname(hostname, name string) bool {
	shortName, _, _ := strings.Cut(hostname, ".")
	return strings.EqualFold(name, hostname) || strings.EqualFold(name, shortName)
}
