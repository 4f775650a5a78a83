// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"time"

	"golang.org/x/net/netutil"
)

// Bounds of the listener, which every user of this host can reach.
const (
	maxHeaderBytes = 8 << 10
	requestTimeout = 5 * time.Second
	idleTimeout    = 30 * time.Second
	maxConnections = 8 // connections
)

// Listen serves GET /metrics at a loopback address until ctx ends. It returns when
// it listens; what goes wrong later is logged.
func (m *Metrics) Listen(ctx context.Context, address string) error {
	addrPort, err := netip.ParseAddrPort(address)
	if err != nil || !addrPort.Addr().IsLoopback() {
		return fmt.Errorf("listen for metrics: %q is not a loopback address", address)
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return fmt.Errorf("listen for metrics: %w", err)
	}
	server := &http.Server{
		Handler: m, ReadTimeout: requestTimeout, ReadHeaderTimeout: requestTimeout, WriteTimeout: requestTimeout, IdleTimeout: idleTimeout,
		MaxHeaderBytes: maxHeaderBytes, ErrorLog: slog.NewLogLogger(m.log.Handler(), slog.LevelDebug),
	}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	go func() {
		if err := server.Serve(netutil.LimitListener(listener, maxConnections)); !errors.Is(err, http.ErrServerClosed) {
			m.log.Error("metrics listener stopped", "error", err)
		}
	}()
	return nil
}

// ServeHTTP answers GET /metrics, and nothing else.
func (m *Metrics) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case !isLoopbackHost(r.Host):
		http.Error(w, "unknown host", http.StatusMisdirectedRequest)
		return
	case r.URL.Path != "/metrics":
		http.NotFound(w, r)
		return
	case r.Method != http.MethodGet:
		w.Header().Set("Allow", http.MethodGet)
		http.Error(w, "only GET is supported", http.StatusMethodNotAllowed)
		return
	}
	text, err := m.Text()
	if err != nil {
		m.log.Error("cannot encode the metrics", "error", err)
		http.Error(w, "metrics are not available", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", string(textFormat))
	w.Header().Set("X-Content-Type-Options", "nosniff")
	_, _ = w.Write(text) // the client may have gone
}

// isLoopbackHost refuses other names, by which a web page could reach the listener (DNS rebinding).
func isLoopbackHost(host string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	address, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && address.IsLoopback()
}
