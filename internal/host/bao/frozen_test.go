// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// A server that freezes while it signs answers no ping either. It is waited for, and never asked
// for a second certificate.
func TestSignAtAFrozenServer(t *testing.T) {
	for frozen, says := range map[time.Duration]string{
		20 * time.Second: "",
		55 * time.Second: "",
		time.Hour:        "overloaded: connected, but no answer to sign in 60 s",
	} {
		synctest.Test(t, func(t *testing.T) {
			line := &pipes{accepted: make(chan net.Conn), closed: make(chan struct{})}
			var first sync.Once
			n := unstarted(t, func(w http.ResponseWriter, r *http.Request) {
				first.Do(func() { line.freeze(frozen) })
				healthy(w, r)
			})
			_ = n.Listener.Close()
			n.Listener, n.EnableHTTP2 = line, true
			n.StartTLS()
			client := clientFor(t, n)
			client.timing, client.transport.DialContext = ofClient, line.dial
			_, err := client.Sign(t.Context(), &Session{Node: client.Nodes()[0]}, "pki", "a.server", nil, time.Hour)
			if (err == nil) != (says == "") || err != nil && !strings.Contains(err.Error(), says) {
				t.Errorf("frozen for %s: %v", frozen, err)
			}
			time.Sleep(frozen) // by the clock of synctest
			if asked := len(n.asked()); asked != 1 {
				t.Errorf("frozen for %s: %d certificates were asked for", frozen, asked)
			}
		})
	}
}

// pipes is a network in memory, on which what the server says can be held back.
type pipes struct {
	accepted chan net.Conn
	closed   chan struct{}
	mutex    sync.Mutex
	thaw     time.Time
}

func (p *pipes) freeze(length time.Duration) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.thaw = time.Now().Add(length)
}

func (p *pipes) frozen() time.Duration {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return time.Until(p.thaw)
}

func (p *pipes) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	said := make(chan []byte, 100)
	go func() {
		for {
			select {
			case text := <-said:
				time.Sleep(p.frozen())
				_, _ = server.Write(text) // the client may have hung up
			case <-p.closed:
				return
			}
		}
	}()
	p.accepted <- buffered{server, said}
	return client, nil
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case connection := <-p.accepted:
		return connection, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	select {
	case <-p.closed:
	default:
		close(p.closed)
	}
	return nil
}

func (*pipes) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 8200} }

// buffered is a connection whose writer does not wait for the reader, as a socket.
type buffered struct {
	net.Conn
	said chan<- []byte
}

func (b buffered) Write(text []byte) (int, error) {
	b.said <- bytes.Clone(text)
	return len(text), nil
}

// A machine that has lost its power acknowledges nothing. The kernel gives such a connection up
// after seconds, and the next address signs.
func TestSignLeavesADeadMachine(t *testing.T) {
	dying, other := unstarted(t, nil), newNode(t, healthy)
	type key struct{}
	dying.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, key{}, c) }
	dying.Config.Handler = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		secured := r.Context().Value(key{}).(interface{ NetConn() net.Conn })
		control(t, secured.NetConn(), func(socket int) error {
			dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET}}
			return unix.SetsockoptSockFprog(socket, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll)
		})
		<-t.Context().Done()
	})
	dying.EnableHTTP2 = true
	dying.StartTLS()
	t.Cleanup(dying.CloseClientConnections)
	client := clientFor(t, dying, other)
	client.timing.attempt, client.timing.budget, client.timing.silence = time.Minute, time.Minute, 200*time.Millisecond
	client.transport.HTTP2.SendPingTimeout = 100 * time.Millisecond
	if _, err := client.Sign(t.Context(), &Session{Node: client.Nodes()[0]}, "pki", "a.server", nil, time.Hour); err != nil || len(other.asked()) != 1 {
		t.Errorf("the next address was asked %d times: %v", len(other.asked()), err)
	}
}

func control(t *testing.T, connection net.Conn, do func(socket int) error) {
	t.Helper()
	raw, err := connection.(*net.TCPConn).SyscallConn()
	if err == nil {
		_ = raw.Control(func(socket uintptr) { err = do(int(socket)) })
	}
	if err != nil {
		t.Error(err)
	}
}
