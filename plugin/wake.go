// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"net"
	"net/netip"
	"sync/atomic"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// A waker tells the Keylime controller that a package list has changed. It stores nothing, because each poll repeats
// its request. See [keylimestate.Wake].
type waker struct{ target atomic.Pointer[wakeTarget] }

type wakeTarget struct {
	address netip.AddrPort
	word    string
}

// register takes only the port from the report, so that a controller cannot aim the datagrams at another machine.
func (w *waker) register(from *logical.Connection, wake *keylimestate.Wake) {
	if from == nil || wake == nil {
		return
	}
	if ip, err := netip.ParseAddr(from.RemoteAddr); err == nil {
		w.target.Store(&wakeTarget{netip.AddrPortFrom(ip, wake.Port), wake.Word})
	}
}

// wake ignores errors. Without the datagram, the controller's next poll finds the list.
func (w *waker) wake() {
	target := w.target.Load()
	if target == nil {
		return
	}
	if conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(target.address)); err == nil {
		_, _ = conn.Write([]byte(target.word))
		_ = conn.Close()
	}
}
