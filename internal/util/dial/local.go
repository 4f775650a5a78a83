// SPDX-License-Identifier: Apache-2.0

package dial

import (
	"net"
	"net/netip"
	"slices"
)

// IsLocal reports whether an address belongs to this machine.
func IsLocal(ip netip.Addr) bool {
	localAddrs, _ := net.InterfaceAddrs()
	return ip.IsLoopback() || slices.ContainsFunc(localAddrs, func(a net.Addr) bool {
		prefix, err := netip.ParsePrefix(a.String())
		return err == nil && prefix.Addr() == ip.Unmap()
	})
}
