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

	"funlab.casa/omen/internal/testutil/testenv"
)

// The client must wait for a server that freezes while signing, and must
// never request a second certificate.
func TestSignWaitsForFrozenServer(t *testing.T) {
	for freezeFor, wantErr := range map[time.Duration]string{
		20 * time.Second: "",
		55 * time.Second: "",
		time.Hour:        "overloaded: connected, but no response to sign in 60 s",
	} {
		synctest.Test(t, func(t *testing.T) {
			network := &pipeNetwork{accepted: make(chan net.Conn), closed: make(chan struct{})}
			var freezeOnce sync.Once
			n := newUnstartedNode(t, func(w http.ResponseWriter, r *http.Request) {
				freezeOnce.Do(func() { network.freeze(freezeFor) })
				healthyHandler(w, r)
			})
			_ = n.Listener.Close()
			n.Listener = network
			n.EnableHTTP2 = true
			n.StartTLS()
			client := newClientForNodes(t, n)
			client.timing = defaultTiming
			client.transport.DialContext = network.dial
			_, err := client.Sign(t.Context(), &Session{Node: client.Nodes()[0]}, "pki", "a.server", nil, time.Hour)
			if (err == nil) != (wantErr == "") || err != nil && !strings.Contains(err.Error(), wantErr) {
				t.Errorf("frozen for %s: %v", freezeFor, err)
			}
			time.Sleep(freezeFor) // advances synctest's fake clock
			if count := len(n.receivedRequests()); count != 1 {
				t.Errorf("frozen for %s: %d certificates were asked for", freezeFor, count)
			}
		})
	}
}

// pipeNetwork is an in-memory listener and dialer that can delay the server's writes.
type pipeNetwork struct {
	accepted    chan net.Conn
	closed      chan struct{}
	mu          sync.Mutex
	frozenUntil time.Time
}

func (p *pipeNetwork) freeze(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.frozenUntil = time.Now().Add(d)
}

func (p *pipeNetwork) remainingFreeze() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Until(p.frozenUntil)
}

func (p *pipeNetwork) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	writes := make(chan []byte, 100)
	go func() {
		for {
			select {
			case data := <-writes:
				time.Sleep(p.remainingFreeze())
				_, _ = server.Write(data) // the client may have closed the connection
			case <-p.closed:
				return
			}
		}
	}()
	p.accepted <- bufferedConn{server, writes}
	return client, nil
}

func (p *pipeNetwork) Accept() (net.Conn, error) {
	select {
	case conn := <-p.accepted:
		return conn, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipeNetwork) Close() error {
	select {
	case <-p.closed:
	default:
		close(p.closed)
	}
	return nil
}

func (*pipeNetwork) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 8200} }

// bufferedConn is a connection that queues its writes. As with a real socket, a write does not wait
// for the reader.
type bufferedConn struct {
	net.Conn
	writes chan<- []byte
}

func (b bufferedConn) Write(data []byte) (int, error) {
	b.writes <- bytes.Clone(data)
	return len(data), nil
}

// A machine that has lost power does not acknowledge packets. The kernel must abort the connection
// after the TCP user timeout, so that the next node can sign.
func TestSignFailsOverFromDeadMachine(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dyingNode, otherNode := newUnstartedNode(t, nil), newFakeNode(t, healthyHandler)
	type key struct{}
	dyingNode.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, key{}, c) }
	dyingNode.Config.Handler = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		tlsConn := r.Context().Value(key{}).(interface{ NetConn() net.Conn })
		controlSocket(t, tlsConn.NetConn(), func(socket int) error {
			dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET}}
			return unix.SetsockoptSockFprog(socket, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll)
		})
		<-t.Context().Done()
	})
	dyingNode.EnableHTTP2 = true
	dyingNode.StartTLS()
	t.Cleanup(dyingNode.CloseClientConnections)
	client := newClientForNodes(t, dyingNode, otherNode)
	client.timing.requestTimeout = time.Minute
	client.timing.retryWindow = time.Minute
	client.timing.tcpUserTimeout = 200 * time.Millisecond
	client.timing.keepAlive = time.Second
	if _, err := client.Sign(t.Context(), &Session{Node: client.Nodes()[0]}, "pki", "a.server", nil, time.Hour); err != nil || len(otherNode.receivedRequests()) != 1 {
		t.Errorf("the next address was asked %d times: %v", len(otherNode.receivedRequests()), err)
	}
}

func controlSocket(t *testing.T, conn net.Conn, fn func(socket int) error) {
	t.Helper()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err == nil {
		_ = raw.Control(func(socket uintptr) { err = fn(int(socket)) })
	}
	if err != nil {
		t.Error(err)
	}
}
