// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// statusAborted is the status that send returns if it gets no response.
const statusAborted = 0

// startBackend starts a server that counts its requests and responds with status 204.
func startBackend(t *testing.T) (*Server, *atomic.Int64) {
	t.Helper()
	var requests atomic.Int64
	server := ServeTLS(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusNoContent)
	}))
	return server, &requests
}

// startFaultInjector starts a FaultInjector in front of backend.
func startFaultInjector(t *testing.T, backend *Server) (*FaultInjector, *Server) {
	t.Helper()
	caPEM := must.Get(os.ReadFile(backend.CAFile))(t)
	faults := NewFaultInjector(must.Get(Forward(backend.URL, caPEM))(t))
	return faults, ServeTLS(t, faults)
}

// send sends a request on a new connection, so that the client does not retry it, and returns the
// response's status.
func send(t *testing.T, client *http.Client, method, url string) int {
	t.Helper()
	request := must.Get(http.NewRequestWithContext(t.Context(), method, url, nil))(t)
	request.Close = true
	response, err := client.Do(request)
	if err != nil {
		return statusAborted
	}
	must.OK(t, response.Body.Close())
	return response.StatusCode
}

func checkStatus(t *testing.T, server *Server, method, path string, want int) {
	t.Helper()
	if got := send(t, server.Client(), method, server.URL+path); got != want {
		t.Errorf("%s %s: got status %d, want %d", method, path, got, want)
	}
}

func TestRelay(t *testing.T) {
	backend, _ := startBackend(t)
	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))(t)
	var backendDown atomic.Bool
	Relay(t, listener, func(context.Context) (string, error) {
		if backendDown.Load() {
			return "", errors.New("no backend")
		}
		return backend.Listener.Addr().String(), nil
	})

	url := "https://" + listener.Addr().String()
	if got := send(t, backend.Client(), http.MethodGet, url); got != http.StatusNoContent {
		t.Errorf("got status %d, want 204", got)
	}
	backendDown.Store(true)
	if got := send(t, backend.Client(), http.MethodGet, url); got != statusAborted {
		t.Errorf("got status %d without a target, want no response", got)
	}
}

func TestFailAtWriteAbortsRequestsUntilRestore(t *testing.T) {
	for name, tc := range map[string]struct {
		deliver       bool
		wantDelivered int64
	}{
		"request lost":  {deliver: false, wantDelivered: 2},
		"response lost": {deliver: true, wantDelivered: 3},
	} {
		t.Run(name, func(t *testing.T) {
			backend, delivered := startBackend(t)
			faults, frontend := startFaultInjector(t, backend)

			faults.FailAtWrite(1, tc.deliver)
			checkStatus(t, frontend, http.MethodPut, "/", http.StatusNoContent)
			checkStatus(t, frontend, http.MethodGet, "/", http.StatusNoContent)
			checkStatus(t, frontend, http.MethodPut, "/", statusAborted)
			checkStatus(t, frontend, http.MethodGet, "/", statusAborted)
			if got := delivered.Load(); got != tc.wantDelivered {
				t.Errorf("the backend got %d requests, want %d", got, tc.wantDelivered)
			}
			if got := faults.Requests(); got != 4 {
				t.Errorf("the proxy counted %d requests, want 4", got)
			}

			if !faults.Restore() {
				t.Error("the failure was not reported")
			}
			checkStatus(t, frontend, http.MethodPut, "/", http.StatusNoContent)
			if faults.Restore() {
				t.Error("the failure was reported twice")
			}
		})
	}
}

func TestDenyWritesRejectsOnlyMatchingWrites(t *testing.T) {
	backend, _ := startBackend(t)
	faults, frontend := startFaultInjector(t, backend)

	faults.DenyWrites("/denied")
	checkStatus(t, frontend, http.MethodPut, "/v1/denied", http.StatusForbidden)
	checkStatus(t, frontend, http.MethodGet, "/v1/denied", http.StatusNoContent)
	checkStatus(t, frontend, http.MethodPut, "/v1/allowed", http.StatusNoContent)
	faults.DenyWrites("")
	checkStatus(t, frontend, http.MethodPut, "/v1/denied", http.StatusNoContent)
}
