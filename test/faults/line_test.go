// SPDX-License-Identifier: Apache-2.0

package faults_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log"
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

// faultPhase is where in the conversation a line is cut.
type faultPhase string

const (
	duringHandshake faultPhase = "in the handshake"      // no request is there yet
	duringRequest   faultPhase = "in the request"        // half of it has come
	beforeResponse  faultPhase = "before the answer"     // OpenBao has done it, and nobody hears
	duringResponse  faultPhase = "in the answer"         // half of it has gone
	afterResponse   faultPhase = "after it was answered" // the next request finds no line
)

// A networkFault is where a line is cut, and how.
type networkFault struct {
	request     string // of which path; see asks
	occurrence  int    // the first, second… of them
	phase       faultPhase
	dropPackets bool // nobody is told: packets are lost. Else connections are reset
	persistent  bool // until mend. Else the next connection finds the line whole
}

// matchesPath reports that a path is of a kind of request.
func (f networkFault) matchesPath(path string) bool { return strings.Contains(path, "/"+f.request) }

// A networkProxy is a host's way to OpenBao, with an address of its own: it ends TLS with
// OpenBao's own certificate, so that it knows every request.
type networkProxy struct {
	ip       string
	env      *testEnv
	server   *http.Server
	upstream *http.Transport

	mu           sync.Mutex
	listener     net.Listener
	armed        *networkFault
	matches      int           // requests of the kind of armed
	awaitingIdle bool          // the one that armed is about, by OpenBao
	idle         bool          // nothing else is to be said
	triggered    chan struct{} // closed when the cut has come
	restored     chan struct{} // closed when it is over
	paths        []string      // that were asked for
	err          error         // of the test's own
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

// listen takes connections; the port is the one that everybody dials.
func (p *networkProxy) listen() error {
	listener, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", p.ip+":8200")
	if err != nil {
		return err
	}
	p.listener = listener
	go func() { _ = p.server.ServeTLS(hookListener{listener, p}, "", "") }()
	return nil
}

// hookListener is a listener whose connections tell the line what was written.
type hookListener struct {
	net.Listener
	proxy *networkProxy
}

// Accept implements net.Listener.
func (l hookListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &hookConn{c.(*net.TCPConn), l.proxy}, nil
}

type hookConn struct {
	*net.TCPConn
	proxy *networkProxy
}

// Write implements net.Conn. HTTP/2 says that a connection is idle, and then writes what
// it had to say.
func (c *hookConn) Write(b []byte) (int, error) {
	count, err := c.TCPConn.Write(b)
	c.proxy.mu.Lock()
	due := c.proxy.armed != nil && c.proxy.idle && !c.proxy.hasTriggered()
	c.proxy.mu.Unlock()
	if due {
		c.proxy.trigger(c)
	}
	return count, err
}

// addAddress gives the line's address to this machine; pull takes it away: what is sent there
// is lost, as with a cable.
func (p *networkProxy) addAddress() error {
	return runIP("address", "replace", p.ip+"/32", "dev", "lo")
}

func (p *networkProxy) blackhole() error {
	return errors.Join(runIP("address", "del", p.ip+"/32", "dev", "lo"), runIP("route", "add", p.ip+"/32", "dev", "lo"))
}

func runIP(args ...string) error {
	output, err := exec.Command("ip", args...).CombinedOutput()
	if err != nil {
		return errors.New("ip " + strings.Join(args, " ") + ": " + string(output))
	}
	return nil
}

// arm prepares a cut.
func (p *networkProxy) arm(fault networkFault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.armed, p.matches, p.awaitingIdle, p.idle, p.paths = &fault, 0, false, false, nil
	p.triggered, p.restored = make(chan struct{}), make(chan struct{})
}

// restore undoes a cut that lasts.
func (p *networkProxy) restore(t *testing.T) {
	t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.armed.dropPackets {
		must.OK(t, errors.Join(runIP("route", "del", p.ip+"/32", "dev", "lo"), p.addAddress()))
	} else {
		must.OK(t, p.listen())
	}
	p.armed = nil
	close(p.restored)
}

// trigger cuts the line.
func (p *networkProxy) trigger(connection net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fault := p.armed
	if !fault.persistent {
		p.armed = nil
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

// closeConnection ends a connection as a machine does that knows nothing of it. What was written
// before is heard all the same where it is not lost.
func closeConnection(connection net.Conn, discardUnsent bool) {
	if c, ok := connection.(*tls.Conn); ok {
		connection = c.NetConn()
	}
	tcp := connection.(*hookConn).TCPConn
	if discardUnsent {
		_ = tcp.SetLinger(0)
	}
	_ = tcp.Close()
}

// onClientHello hears of a client's first message.
func (p *networkProxy) onClientHello(connection net.Conn) error {
	p.mu.Lock()
	due := p.armed != nil && p.armed.phase == duringHandshake && !p.hasTriggered()
	p.mu.Unlock()
	if due {
		p.trigger(connection)
		return errors.New("cut")
	}
	return nil
}

// hasTriggered reports that the cut has come.
func (p *networkProxy) hasTriggered() bool {
	select {
	case <-p.triggered:
		return true
	default:
		return false
	}
}

// onConnState hears that everything on a connection is answered.
func (p *networkProxy) onConnState(_ net.Conn, state http.ConnState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = p.idle || p.awaitingIdle && state == http.StateIdle
}

// recordRequest gives the place of a cut that this request is to be cut at.
func (p *networkProxy) recordRequest(path string) faultPhase {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.paths = append(p.paths, path)
	if p.armed == nil || p.hasTriggered() || !p.armed.matchesPath(path) {
		return ""
	}
	if p.matches++; p.matches != p.armed.occurrence {
		return ""
	}
	p.awaitingIdle = p.armed.phase == afterResponse
	return p.armed.phase
}

// countRequests counts the requests of a kind.
func (p *networkProxy) countRequests(kind string) (count int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, path := range p.paths {
		if (networkFault{request: kind}).matchesPath(path) {
			count++
		}
	}
	return count
}

// ServeHTTP passes a request on, as far as no cut is due.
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
	for key, values := range response.Header {
		w.Header()[key] = values
	}
	w.WriteHeader(response.StatusCode)
	if phase == duringResponse {
		_, _ = w.Write(responseBody[:len(responseBody)/2])
		_ = http.NewResponseController(w).Flush()
		p.abortRequest(r)
	}
	_, _ = w.Write(responseBody)
}

// abortRequest cuts the line, if a cut is due, and ends the request without an answer.
func (p *networkProxy) abortRequest(r *http.Request) {
	p.mu.Lock()
	due, restored := p.armed != nil && !p.hasTriggered(), p.restored
	p.mu.Unlock()
	if due {
		p.trigger(r.Context().Value(connectionKey{}).(net.Conn))
		<-restored // a silent line does not end anything
	}
	panic(http.ErrAbortHandler)
}

// forward asks OpenBao, also when the client has gone.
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
