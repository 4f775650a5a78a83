// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
)

// A Line leads to a node, and breaks when it is told to, as when a machine loses its network
// or its power in the middle of its work.
type Line struct {
	Address string // https://127.0.0.1:port; the cluster's CA vouches for it

	server   *http.Server
	way      http.Handler
	lock     sync.Mutex
	requests int
	writes   int // since the last word to it
	breaks   int // the write that is the last one; -1: none
	made     bool
	forbid   string
}

// Line lays a line to the node.
func (n *Node) Line() (*Line, error) {
	target, err := url.Parse(n.Address)
	if err != nil {
		return nil, err
	}
	certificate, key, err := n.cluster.ca.ServerPair("127.0.0.1", nil, []net.IP{net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(certificate, key)
	if err != nil {
		return nil, err
	}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12})
	if err != nil {
		return nil, fmt.Errorf("lay a line to %s: %w", n.Name, err)
	}
	way := httputil.NewSingleHostReverseProxy(target)
	way.Transport = n.cluster.web.Transport
	l := &Line{Address: "https://" + listener.Addr().String(), way: way, breaks: -1}
	l.server = &http.Server{Handler: l}
	go func() { _ = l.server.Serve(listener) }() // until Close
	return l, nil
}

// Break ends the line at a write, counted from now and from 0: made says whether that one
// still reaches the node, and only its answer is lost. Nothing comes through after it.
func (l *Line) Break(at int, made bool) {
	l.lock.Lock()
	defer l.lock.Unlock()
	l.writes, l.breaks, l.made = 0, at, made
}

// Mend lets everything through again, and says whether the line had broken.
func (l *Line) Mend() (broke bool) {
	l.lock.Lock()
	defer l.lock.Unlock()
	broke = l.breaks >= 0 && l.writes > l.breaks
	l.writes, l.breaks = 0, -1
	return broke
}

// Forbid has writes refused whose path ends so, as for want of a permission; "" allows all.
func (l *Line) Forbid(path string) {
	l.lock.Lock()
	defer l.lock.Unlock()
	l.forbid = path
}

// Requests is how many have come so far.
func (l *Line) Requests() int {
	l.lock.Lock()
	defer l.lock.Unlock()
	return l.requests
}

// Close takes the line away.
func (l *Line) Close() error { return l.server.Close() }

// ServeHTTP passes a request on, if the line holds.
func (l *Line) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	passes, answered, forbidden := l.judge(r)
	switch {
	case !passes:
		panic(http.ErrAbortHandler)
	case forbidden:
		http.Error(w, `{"errors":["permission denied"]}`, http.StatusForbidden)
	case answered:
		l.way.ServeHTTP(w, r)
	default:
		l.way.ServeHTTP(lost{}, r)
		panic(http.ErrAbortHandler)
	}
}

func (l *Line) judge(r *http.Request) (passes, answered, forbidden bool) {
	l.lock.Lock()
	defer l.lock.Unlock()
	l.requests++
	broken := l.breaks >= 0 && l.writes > l.breaks
	if r.Method == http.MethodGet {
		return !broken, true, false
	}
	last := l.writes == l.breaks
	l.writes++
	return !broken && (!last || l.made), !last, l.forbid != "" && strings.HasSuffix(r.URL.Path, l.forbid)
}

// lost is an answer that reaches nobody.
type lost struct{}

func (lost) Header() http.Header       { return http.Header{} }
func (lost) Write([]byte) (int, error) { return 0, errors.New("the line is broken") }
func (lost) WriteHeader(int)           {}
