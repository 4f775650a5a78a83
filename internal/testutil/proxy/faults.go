// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"errors"
	"net/http"
	"strings"
	"sync"
)

// A FaultInjector is an HTTP handler that passes requests to another handler and fails them on
// demand. It simulates a client that loses its network or its power in the middle of an operation.
// Every request other than a GET counts as a write.
type FaultInjector struct {
	next http.Handler

	mu           sync.Mutex
	requests     int
	writes       int    // writes since the last call of FailAtWrite or Restore
	failAt       int    // index of the write that fails, or noFailure
	deliver      bool   // whether the failing write still reaches the server
	deniedSuffix string // path suffix of the writes that get status 403
}

const noFailure = -1

// An action determines how a FaultInjector handles one request.
type action int

const (
	forwardRequest action = iota
	dropRequest
	dropResponse
	denyRequest
)

// NewFaultInjector returns a FaultInjector that initially passes all requests to next.
func NewFaultInjector(next http.Handler) *FaultInjector {
	return &FaultInjector{next: next, failAt: noFailure}
}

// FailAtWrite lets the next n writes succeed, and aborts the following write and all later requests.
// If deliver is true, that write still reaches the server and only its response is lost.
func (f *FaultInjector) FailAtWrite(n int, deliver bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.writes = 0
	f.failAt = n
	f.deliver = deliver
}

// Restore undoes [FaultInjector.FailAtWrite], and reports whether the failing write was reached.
func (f *FaultInjector) Restore() (failed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	failed = f.hasFailed()
	f.writes = 0
	f.failAt = noFailure
	return failed
}

// DenyWrites rejects writes whose path ends in suffix, with the response that OpenBao sends for a
// missing permission. An empty suffix allows all writes.
func (f *FaultInjector) DenyWrites(suffix string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.deniedSuffix = suffix
}

// Requests returns the number of requests received so far.
func (f *FaultInjector) Requests() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.requests
}

// ServeHTTP implements [http.Handler].
func (f *FaultInjector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch f.chooseAction(r) {
	case forwardRequest:
		f.next.ServeHTTP(w, r)
	case dropRequest:
		panic(http.ErrAbortHandler)
	case dropResponse:
		f.next.ServeHTTP(failingWriter{}, r)
		panic(http.ErrAbortHandler)
	case denyRequest:
		http.Error(w, `{"errors":["permission denied"]}`, http.StatusForbidden)
	}
}

// chooseAction counts r and decides how to handle it.
func (f *FaultInjector) chooseAction(r *http.Request) action {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.requests++
	if f.hasFailed() {
		return dropRequest
	}
	if r.Method == http.MethodGet {
		return forwardRequest
	}
	failsNow := f.writes == f.failAt
	f.writes++
	switch {
	case failsNow && !f.deliver:
		return dropRequest
	case f.deniedSuffix != "" && strings.HasSuffix(r.URL.Path, f.deniedSuffix):
		return denyRequest
	case failsNow:
		return dropResponse
	default:
		return forwardRequest
	}
}

// hasFailed reports whether the failing write was reached. The caller must hold f.mu.
func (f *FaultInjector) hasFailed() bool { return f.failAt >= 0 && f.writes > f.failAt }

// failingWriter is an [http.ResponseWriter] that sends nothing to the client.
type failingWriter struct{}

func (failingWriter) Header() http.Header       { return http.Header{} }
func (failingWriter) Write([]byte) (int, error) { return 0, errors.New("the connection is broken") }
func (failingWriter) WriteHeader(int)           {}
