// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"funlab.casa/omen/internal/host/rundir"
)

// Settings configures the socket, the allowed users and the SVID of an [Endpoint].
type Settings struct {
	Socket  string
	Allowed func(uid uint32) bool // reports whether a user may fetch the SVID
	SVID    func() (*SVID, error) // returns the currently installed SVID
}

// securityHeader must be present in every request, as a defense against server-side request
// forgery. See section 3 of the SPIFFE Workload Endpoint specification.
const securityHeader = "Workload.spiffe.io"

// HTTP paths of the supported gRPC methods.
const (
	servicePath      = "/SpiffeWorkloadAPI/"
	fetchSVIDPath    = servicePath + "FetchX509SVID"
	fetchBundlesPath = servicePath + "FetchX509Bundles"
)

// Resource limits for each connection.
const (
	maxStreams       = 8
	maxHeaderBytes   = 8 << 10
	maxReceiveBuffer = 64 << 10
	pingAfter        = time.Minute // send an HTTP/2 ping after this much silence
	idleTimeout      = 2 * time.Minute
)

// server handles the requests on one socket.
type server struct {
	cache       svidCache
	log         *slog.Logger
	shutdownCtx context.Context // canceled at shutdown, to close open streams
	logLimiter  logLimiter
}

// serve creates the socket and serves requests until ctx is done or an error occurs. The socket is
// removed when serve returns.
func serve(ctx context.Context, settings Settings, log *slog.Logger) error {
	l, err := listen(settings)
	if err != nil {
		return err
	}
	s := &server{cache: svidCache{read: settings.SVID}, log: log, shutdownCtx: ctx}
	httpServer := s.newHTTPServer()
	serveErr := make(chan error, 1)
	go func() { serveErr <- httpServer.Serve(l) }()
	log.Info("workload API is listening", "socket", settings.Socket)
	select {
	case err := <-serveErr:
		return errors.Join(err, httpServer.Close())
	case <-ctx.Done():
	}
	graceCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if httpServer.Shutdown(graceCtx) != nil { // Shutdown times out if a client has stopped reading
		_ = httpServer.Close()
	}
	if err := <-serveErr; !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// listen creates the socket. Every user may connect to it, because access is checked afterwards
// with the peer's UID.
func listen(settings Settings) (*listener, error) {
	dir, err := rundir.Open("/", filepath.Dir(settings.Socket))
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	if err := removeStaleSocket(settings.Socket); err != nil {
		return nil, err
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: settings.Socket, Net: "unix"})
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(settings.Socket, 0o666); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return &listener{UnixListener: l, allowed: settings.Allowed, connCounts: map[int64]int{}}, nil
}

type peerKey struct{}

func (s *server) newHTTPServer() *http.Server {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	return &http.Server{
		Handler: s, Protocols: protocols, MaxHeaderBytes: maxHeaderBytes, ReadHeaderTimeout: ioTimeout, IdleTimeout: idleTimeout,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: maxStreams, MaxReceiveBufferPerConnection: maxReceiveBuffer, MaxReceiveBufferPerStream: maxReceiveBuffer,
			SendPingTimeout: pingAfter, PingTimeout: ioTimeout, WriteByteTimeout: ioTimeout,
		},
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, peerKey{}, c) },
		ErrorLog:    slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
}

// ServeHTTP implements http.Handler.
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !isGRPCRequest(r) {
		http.Error(w, "only gRPC is supported", http.StatusUnsupportedMediaType)
		return
	}
	w.Header().Set("Content-Type", contentType)
	writeStatus(w, s.handleCall(w, r))
}

// handleCall checks the security header, the peer's user and the method, in that order, and then
// streams the responses.
func (s *server) handleCall(w http.ResponseWriter, r *http.Request) error {
	if values := r.Header[securityHeader]; len(values) != 1 || values[0] != "true" {
		return &statusError{codeInvalidArgument, "the header workload.spiffe.io is missing"}
	}
	peer, ok := r.Context().Value(peerKey{}).(*peerConn)
	if !ok || !peer.allowed {
		if ok {
			s.logLimiter.logRejection(s.log, peer.uid)
		}
		return &statusError{codePermissionDenied, "the user of this process is not listed in users of [workload_api] in agent.toml"}
	}
	encode := map[string]func(*SVID) []byte{fetchSVIDPath: x509SVIDResponse, fetchBundlesPath: x509BundlesResponse}[r.URL.Path]
	if encode == nil {
		return &statusError{codeUnimplemented, "only X.509-SVIDs and their bundles are supported"}
	}
	if err := readRequest(w, r); err != nil {
		return err
	}
	return s.stream(w, r, encode)
}

// stream sends the current response, and sends a new response whenever the content changes. It runs
// until the client disconnects or the server stops. If the SVID becomes unavailable, the stream
// stays open until the last known SVID expires.
func (s *server) stream(w http.ResponseWriter, r *http.Request, encode func(*SVID) []byte) error {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	var sentDigest [sha256.Size]byte
	var validUntil time.Time
	for {
		svid, err := s.cache.get()
		s.logLimiter.logAvailability(s.log, err)
		switch {
		case err != nil && time.Now().After(validUntil):
			return &statusError{codeUnavailable, clientMessage(err)}
		case err == nil:
			message := encode(svid)
			if digest := sha256.Sum256(message); digest != sentDigest {
				if err := sendMessage(w, message); err != nil {
					return err
				}
				sentDigest = digest
			}
			clear(message)
			validUntil = svid.NotAfter
		}
		select {
		case <-r.Context().Done():
			return nil
		case <-s.shutdownCtx.Done():
			return &statusError{codeUnavailable, "omen-agent is stopping"}
		case <-ticker.C:
		}
	}
}
