// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
)

// Relay forwards each connection that listener accepts to the TCP address that target returns. It
// calls target once per connection, possibly concurrently, and closes the connection if target
// fails. When the test ends, Relay closes listener and all connections, and cancels the context
// that it passed to target.
func Relay(t testing.TB, listener net.Listener, target func(context.Context) (string, error)) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		_ = listener.Close()
		wg.Wait()
	})
	wg.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			wg.Go(func() { relayConn(ctx, client, target) })
		}
	})
}

// relayConn copies data in both directions until either side closes its connection or ctx is done.
func relayConn(ctx context.Context, client net.Conn, target func(context.Context) (string, error)) {
	defer func() { _ = client.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = client.Close() })
	defer stop()

	address, err := target(ctx)
	if err != nil {
		return
	}
	var dialer net.Dialer
	server, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return
	}
	defer func() { _ = server.Close() }()
	go func() {
		_, _ = io.Copy(server, client)
		_ = server.Close()
	}()
	_, _ = io.Copy(client, server)
}
