// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"crypto/rand"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// wakePort is a UDP port. It has the number of the verifier's TCP port.
const wakePort = 8881

// A wakeListener receives OpenBao's datagram about a changed package list. A datagram can cause only one early poll.
type wakeListener struct {
	woken     chan struct{} // nil unless the controller runs its loop
	conn      *net.UDPConn
	word      atomic.Pointer[string] // nil once it is used
	hasFailed bool
}

// invite returns the request for the next datagram, or nil if the controller cannot listen.
func (w *wakeListener) invite(log *slog.Logger) *keylimestate.Wake {
	if w.woken == nil {
		return nil
	}
	if w.conn == nil {
		conn, err := net.ListenUDP("udp", &net.UDPAddr{Port: wakePort})
		if err != nil && !w.hasFailed {
			log.Warn("apt waits for the next regular poll, because this host cannot listen for OpenBao's notice of a new package list", "error", err)
		}
		if w.hasFailed = err != nil; w.hasFailed {
			return nil
		}
		w.conn = conn
		go w.receive(conn)
	}
	word := rand.Text()
	if unused := w.word.Load(); unused != nil {
		word = *unused
	} else {
		w.word.Store(&word)
	}
	return &keylimestate.Wake{Port: wakePort, Word: word}
}

func (w *wakeListener) receive(conn *net.UDPConn) {
	datagram := make([]byte, 64)
	for {
		size, err := conn.Read(datagram)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		word := w.word.Load()
		if word == nil || *word != string(datagram[:size]) {
			continue
		}
		w.word.Store(nil)
		select {
		case w.woken <- struct{}{}:
		default:
		}
	}
}

func (w *wakeListener) close() {
	if w.conn != nil {
		_ = w.conn.Close() // nothing was written
		w.conn = nil
	}
}

// inviteWake keeps the port closed unless a host has attest_programs.
func (p *poll) inviteWake() *keylimestate.Wake {
	if len(p.programs.hosts) == 0 {
		p.wake.close()
		return nil
	}
	return p.wake.invite(p.log)
}
