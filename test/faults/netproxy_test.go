// SPDX-License-Identifier: Apache-2.0

package faults_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A faultPhase is the point in an HTTP exchange at which a networkFault triggers.
type faultPhase string

const (
	duringHandshake faultPhase = "during the handshake" // before any request is sent
	duringRequest   faultPhase = "during the request"   // before the request reaches OpenBao
	beforeResponse  faultPhase = "before the response"  // OpenBao has handled the request
	duringResponse  faultPhase = "during the response"  // half of the response body is sent
	afterResponse   faultPhase = "after the response"   // the next request fails
)

// A networkFault describes when and how a networkProxy breaks the connection.
type networkFault struct {
	requestKind string // kind of request; see matchesPath
	occurrence  int    // 1-based index of the matching request that triggers the fault
	phase       faultPhase
	dropPackets bool // drop packets instead of resetting the connection
	persistent  bool // keep failing until restore is called, not just once
}

// matchesPath reports whether path belongs to the kind of request that f targets.
func (f networkFault) matchesPath(path string) bool { return strings.Contains(path, "/"+f.requestKind) }

// A networkProxy forwards one host's requests to OpenBao, and can inject a networkFault. It has its
// own IP address, and terminates TLS with OpenBao's certificate so that it can inspect each
// request.
type networkProxy struct {
	ip       string
	env      *testEnv
	server   *http.Server
	upstream *http.Transport

	mu           sync.Mutex
	listener     net.Listener
	armedFault   *networkFault
	matchCount   int           // requests that matched the armed fault so far
	awaitingIdle bool          // true once the target request of an afterResponse fault has arrived
	triggered    chan struct{} // closed when the fault has triggered
	restored     chan struct{} // closed by restore
	paths        []string      // request paths received since the last call to arm
	err          error         // errors of the proxy itself, reported at cleanup
}

type connectionKey struct{}

func newNetworkProxy(t *testing.T, env *testEnv, ip string) *networkProxy {
	t.Helper()
	p := &networkProxy{ip: ip, env: env, upstream: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: env.baoRoots, MinVersion: tls.VersionTLS13}}}
	p.server = &http.Server{
		Handler: p, ErrorLog: log.New(io.Discard, "", 0), ReadHeaderTimeout: time.Minute,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connectionKey{}, c)
		},
		ConnState: p.onConnState,
		TLSConfig: &tls.Config{
			MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{env.baoKeyPair},
			GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) { return nil, p.onClientHello(hello.Conn) },
		},
	}
	must.OK(t, p.addAddress())
	must.OK(t, p.listen())
	t.Cleanup(func() {
		_ = p.server.Close()
		p.upstream.CloseIdleConnections()
		p.mu.Lock()
		defer p.mu.Unlock()
		must.OK(t, p.err)
	})
	return p
}

// listen starts serving on port 8200 of the proxy's address, the same port that OpenBao uses.
func (p *networkProxy) listen() error {
	listener, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", p.ip+":8200")
	if err != nil {
		return err
	}
	p.listener = listener
	go func() { _ = p.server.ServeTLS(listener, "", "") }()
	return nil
}

// addAddress adds the proxy's IP address to the loopback interface.
func (p *networkProxy) addAddress() error {
	return runIP("address", "replace", p.ip+"/32", "dev", "lo")
}

// blackhole removes the proxy's IP address but adds a route to it, so that packets are dropped
// silently, as if a cable were unplugged.
func (p *networkProxy) blackhole() error {
	if err := runIP("address", "del", p.ip+"/32", "dev", "lo"); err != nil {
		return err
	}
	return runIP("route", "add", p.ip+"/32", "dev", "lo")
}

func runIP(args ...string) error {
	output, err := exec.Command("ip", args...).CombinedOutput()
	if err != nil {
		return errors.New("ip " + strings.Join(args, " ") + ": " + string(output))
	}
	return nil
}

// arm schedules a fault and clears the recorded requests.
func (p *networkProxy) arm(fault networkFault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.armedFault = &fault
	p.matchCount = 0
	p.awaitingIdle = false
	p.paths = nil
	p.triggered = make(chan struct{})
	p.restored = make(chan struct{})
}

// restore ends a persistent fault.
func (p *networkProxy) restore(t *testing.T) {
	t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.armedFault.dropPackets {
		must.OK(t, runIP("route", "del", p.ip+"/32", "dev", "lo"))
		must.OK(t, p.addAddress())
	} else {
		must.OK(t, p.listen())
	}
	p.armedFault = nil
	close(p.restored)
}

// trigger applies the armed fault, unless it has already triggered. Callers do not hold p.mu
// between their own check and this call, so another connection may have triggered the fault first.
func (p *networkProxy) trigger(connection net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.armedFault == nil || p.hasTriggered() {
		return
	}
	fault := p.armedFault
	if !fault.persistent {
		p.armedFault = nil
	}
	switch {
	case fault.dropPackets:
		p.err = errors.Join(p.err, p.blackhole())
	case fault.persistent:
		p.err = errors.Join(p.err, p.listener.Close())
	}
	if !fault.dropPackets {
		closeConnection(connection, fault.phase != afterResponse)
	}
	close(p.triggered)
}

// closeConnection closes the underlying TCP connection without a TLS shutdown. If discardUnsent is
// true, it sends a TCP reset and drops unsent data. Otherwise the peer still receives all data
// written so far.
func closeConnection(connection net.Conn, discardUnsent bool) {
	if c, ok := connection.(*tls.Conn); ok {
		connection = c.NetConn()
	}
	tcp := connection.(*net.TCPConn)
	if discardUnsent {
		_ = tcp.SetLinger(0)
	}
	_ = tcp.Close()
}

// onClientHello triggers a duringHandshake fault when a TLS ClientHello arrives.
func (p *networkProxy) onClientHello(connection net.Conn) error {
	p.mu.Lock()
	due := p.armedFault != nil && p.armedFault.phase == duringHandshake && !p.hasTriggered()
	p.mu.Unlock()
	if due {
		p.trigger(connection)
		return errors.New("injected handshake fault")
	}
	return nil
}

// hasTriggered reports whether the armed fault has triggered.
func (p *networkProxy) hasTriggered() bool {
	select {
	case <-p.triggered:
		return true
	default:
		return false
	}
}

// onConnState triggers an afterResponse fault. omen-agent uses HTTP/1.1, where a connection becomes
// idle after the server has written the whole response, and before it handles the next request.
func (p *networkProxy) onConnState(connection net.Conn, state http.ConnState) {
	p.mu.Lock()
	due := p.awaitingIdle && state == http.StateIdle
	p.mu.Unlock()
	if due {
		p.trigger(connection)
	}
}

// recordRequest records a request. If the request matches the armed fault, it returns the phase at
// which to trigger the fault. Otherwise it returns "".
func (p *networkProxy) recordRequest(path string) faultPhase {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.paths = append(p.paths, path)
	if p.armedFault == nil || p.hasTriggered() || !p.armedFault.matchesPath(path) {
		return ""
	}
	p.matchCount++
	if p.matchCount != p.armedFault.occurrence {
		return ""
	}
	p.awaitingIdle = p.armedFault.phase == afterResponse
	return p.armedFault.phase
}

// countRequests returns the number of requests of the given kind since the last call to arm.
func (p *networkProxy) countRequests(kind string) (count int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, path := range p.paths {
		if (networkFault{requestKind: kind}).matchesPath(path) {
			count++
		}
	}
	return count
}

// ServeHTTP forwards a request to OpenBao, and triggers the armed fault if the request matches it.
func (p *networkProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	phase := p.recordRequest(r.URL.Path)
	body, err := io.ReadAll(io.LimitReader(r.Body, 1<<20))
	if phase == duringRequest || err != nil {
		p.abortRequest(r)
	}
	response, responseBody, err := p.forward(r, body)
	if phase == beforeResponse || err != nil {
		p.abortRequest(r)
	}
	maps.Copy(w.Header(), response.Header)
	w.WriteHeader(response.StatusCode)
	if phase == duringResponse {
		_, _ = w.Write(responseBody[:len(responseBody)/2])
		_ = http.NewResponseController(w).Flush()
		p.abortRequest(r)
	}
	_, _ = w.Write(responseBody)
}

// abortRequest triggers the armed fault, if there is one, and aborts the handler without completing
// the response.
func (p *networkProxy) abortRequest(r *http.Request) {
	p.mu.Lock()
	due := p.armedFault != nil && !p.hasTriggered()
	restored := p.restored
	p.mu.Unlock()
	if due {
		p.trigger(r.Context().Value(connectionKey{}).(net.Conn))
		// Block until the network is restored. Aborting the handler now would send an error to the
		// client, which must see only silence while packets are dropped.
		<-restored
	}
	panic(http.ErrAbortHandler)
}

// forward sends the request to OpenBao and returns the response and its body. It completes even if
// the client has disconnected.
func (p *networkProxy) forward(r *http.Request, body []byte) (*http.Response, []byte, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), 30*time.Second)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, r.Method, "https://"+testnet.SpireIP+":8200"+r.URL.Path, bytes.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	request.Header = r.Header.Clone()
	response, err := p.upstream.RoundTrip(request)
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = response.Body.Close() }()
	responseBody, err := io.ReadAll(io.LimitReader(response.Body, 1<<20))
	return response, responseBody, err
}
