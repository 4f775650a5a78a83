// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// OpenBao has not executed a request that hit a rate limit, so it is safe to send it again.
func TestRateLimitedWriteIsRetried(t *testing.T) {
	var requests atomic.Int32
	c := connectToHandler(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "2")
		if requests.Add(1)%2 == 1 {
			w.WriteHeader(http.StatusTooManyRequests)
			return
		}
		w.WriteHeader(http.StatusNoContent)
	}))
	start := time.Now()
	c.Apply(Write("any", nil))
	if c.Err() != nil || requests.Load() != 2 || time.Since(start) < 2*time.Second {
		t.Errorf("%d requests in %s: %v", requests.Load(), time.Since(start), c.Err())
	}
}

// Once the client has had a response, it retries reads during an outage. It never retries a write
// that OpenBao may have executed.
func TestRetriesDuringOutage(t *testing.T) {
	var fault, requests atomic.Int32
	c := connectToHandler(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.Header().Set("Connection", "close") // net/http itself retries reads on a reused connection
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
		child := c.Child()
		request(child)
		return requests.Load(), child.Err()
	}
	read := func(c *Client) { c.Read("any") }
	write := func(c *Client) { c.Apply(Write("any", nil)) }
	faults := []int{statusHangUp, http.StatusBadGateway, http.StatusGatewayTimeout, http.StatusServiceUnavailable}
	for _, status := range faults {
		if n, err := countRequests(status, read); n != 1 || err == nil {
			t.Errorf("%d before the first response: %d requests, %v", status, n, err)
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

// statusHangUp is a pseudo status code that makes the test server close the connection without a
// response.
const statusHangUp = 1

// OpenBao refuses connections while it restarts, so it cannot have executed the write.
func TestWriteIsRetriedAfterServerRestart(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close")
		w.WriteHeader(http.StatusNoContent)
	})
	oldServer := httptest.NewTLSServer(handler)
	newServer := httptest.NewUnstartedServer(handler)
	defer newServer.Close()
	c := connectToHandler(t, handler).WithAddress(oldServer.URL, "") // all httptest servers share one certificate
	c.Read("any")
	oldServer.Close()
	c.api.SetBackoff(func(_, _ time.Duration, _ int, _ *http.Response) time.Duration {
		listener, err := net.Listen("tcp", oldServer.Listener.Addr().String())
		must.OK(t, err)
		must.OK(t, newServer.Listener.Close())
		newServer.Listener = listener
		newServer.StartTLS()
		return 0
	})
	c.Apply(Write("any", nil))
	must.OK(t, c.Err())
}
