// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// A request that a rate limit has refused was not carried out, and is sent again.
func TestRateLimitedWriteIsRetried(t *testing.T) {
	var requests atomic.Int32
	c := connectToHandler(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "2")
		w.WriteHeader([]int{http.StatusNoContent, http.StatusTooManyRequests}[requests.Add(1)%2])
	}))
	start := time.Now()
	if c.Make(Write("any", nil)); c.Err() != nil || requests.Load() != 2 || time.Since(start) < 2*time.Second {
		t.Errorf("%d requests in %s: %v", requests.Load(), time.Since(start), c.Err())
	}
}

// A pause of OpenBao does not end a command that had an answer before. A write that may have
// been carried out is never sent again.
func TestRetriesDuringOutage(t *testing.T) {
	var fault, requests atomic.Int32
	c := connectToHandler(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.Header().Set("Connection", "close") // net/http repeats reads by itself on a used connection
		status := int(fault.Swap(http.StatusNoContent))
		if status == statusHangUp {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(status)
	}))
	c.api.SetBackoff(func(_, _ time.Duration, _ int, _ *http.Response) time.Duration { return 0 })
	countRequests := func(status int, request func(*Client)) (int32, error) {
		fault.Store(int32(status))
		requests.Store(0)
		child := c.Try()
		request(child)
		return requests.Load(), child.Err()
	}
	read, write := func(c *Client) { c.Read("any") }, func(c *Client) { c.Make(Write("any", nil)) }
	faults := []int{statusHangUp, http.StatusBadGateway, http.StatusGatewayTimeout, http.StatusServiceUnavailable}
	for _, status := range faults {
		if n, err := countRequests(status, read); n != 1 || err == nil {
			t.Errorf("%d before the first answer: %d requests, %v", status, n, err)
		}
	}
	_, err := countRequests(http.StatusNoContent, read)
	must.OK(t, err)
	for _, status := range faults {
		if n, err := countRequests(status, read); n != 2 || err != nil {
			t.Errorf("%d at a read: %d requests, %v", status, n, err)
		}
		if n, err := countRequests(status, write); (n == 2) != (status == http.StatusServiceUnavailable) || (n == 2) != (err == nil) {
			t.Errorf("%d at a write: %d requests, %v", status, n, err)
		}
	}
}

// statusHangUp stands for a connection that ends without an answer.
const statusHangUp = 1

// A write waits for an OpenBao that restarts, and refuses connections meanwhile.
func TestWriteIsRetriedAfterServerRestart(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close")
		w.WriteHeader(http.StatusNoContent)
	})
	oldServer, newServer := httptest.NewTLSServer(handler), httptest.NewUnstartedServer(handler)
	defer newServer.Close()
	c := connectToHandler(t, handler).At(oldServer.URL, "") // test servers have one certificate
	c.Read("any")
	oldServer.Close()
	c.api.SetBackoff(func(_, _ time.Duration, _ int, _ *http.Response) time.Duration {
		listener, err := net.Listen("tcp", oldServer.Listener.Addr().String())
		must.OK(t, errors.Join(err, newServer.Listener.Close()))
		newServer.Listener = listener
		newServer.StartTLS()
		return 0
	})
	c.Make(Write("any", nil))
	must.OK(t, c.Err())
}
