// SPDX-License-Identifier: Apache-2.0

package dial

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"
)

// IsLocal reports whether an address belongs to this machine.
func IsLocal(ip netip.Addr) bool {
	localAddrs, _ := net.InterfaceAddrs()
	return ip.IsLoopback() || slices.ContainsFunc(localAddrs, func(a net.Addr) bool {
		prefix, err := netip.ParsePrefix(a.String())
		return err == nil && prefix.Addr() == ip.Unmap()
	})
}

// ListensBeyondLoopback reports whether one of this machine's routable addresses accepts connections
// on a TCP port.
func ListensBeyondLoopback(ctx context.Context, port uint16) bool {
	localAddrs, _ := net.InterfaceAddrs()
	dialer := net.Dialer{Timeout: 2 * time.Second}
	for _, a := range localAddrs {
		prefix, err := netip.ParsePrefix(a.String())
		if err != nil || !prefix.Addr().IsGlobalUnicast() {
			continue
		}
		if conn, err := dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(prefix.Addr(), port).String()); err == nil {
			_ = conn.Close() // nothing was sent
			return true
		}
	}
	return false
}
