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
func TestRateLimit(t *testing.T) {
	var requests atomic.Int32
	c := connected(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "2")
		w.WriteHeader([]int{http.StatusNoContent, http.StatusTooManyRequests}[requests.Add(1)%2])
	}))
	began := time.Now()
	if c.Make(Write("any", nil)); c.Err() != nil || requests.Load() != 2 || time.Since(began) < 2*time.Second {
		t.Errorf("%d requests in %s: %v", requests.Load(), time.Since(began), c.Err())
	}
}

// A pause of OpenBao does not end a command that had an answer before. A write that may have
// been carried out is never sent again.
func TestPause(t *testing.T) {
	var fault, requests atomic.Int32
	c := connected(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.Header().Set("Connection", "close") // net/http repeats reads by itself on a used connection
		status := int(fault.Swap(http.StatusNoContent))
		if status == hangUp {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(status)
	}))
	c.api.SetBackoff(func(_, _ time.Duration, _ int, _ *http.Response) time.Duration { return 0 })
	sent := func(status int, request func(*Client)) (int32, error) {
		fault.Store(int32(status))
		requests.Store(0)
		try := c.Try()
		request(try)
		return requests.Load(), try.Err()
	}
	read, write := func(c *Client) { c.Read("any") }, func(c *Client) { c.Make(Write("any", nil)) }
	faults := []int{hangUp, http.StatusBadGateway, http.StatusGatewayTimeout, http.StatusServiceUnavailable}
	for _, status := range faults {
		if n, err := sent(status, read); n != 1 || err == nil {
			t.Errorf("%d before the first answer: %d requests, %v", status, n, err)
		}
	}
	_, err := sent(http.StatusNoContent, read)
	must.OK(t, err)
	for _, status := range faults {
		if n, err := sent(status, read); n != 2 || err != nil {
			t.Errorf("%d at a read: %d requests, %v", status, n, err)
		}
		if n, err := sent(status, write); (n == 2) != (status == http.StatusServiceUnavailable) || (n == 2) != (err == nil) {
			t.Errorf("%d at a write: %d requests, %v", status, n, err)
		}
	}
}

// hangUp stands for a connection that ends without an answer.
const hangUp = 1

// A write waits for an OpenBao that restarts, and refuses connections meanwhile.
func TestRestart(t *testing.T) {
	answers := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close")
		w.WriteHeader(http.StatusNoContent)
	})
	before, after := httptest.NewTLSServer(answers), httptest.NewUnstartedServer(answers)
	defer after.Close()
	c := connected(t, answers).At(before.URL, "") // test servers have one certificate
	c.Read("any")
	before.Close()
	c.api.SetBackoff(func(_, _ time.Duration, _ int, _ *http.Response) time.Duration {
		listener, err := net.Listen("tcp", before.Listener.Addr().String())
		must.OK(t, errors.Join(err, after.Listener.Close()))
		after.Listener = listener
		after.StartTLS()
		return 0
	})
	c.Make(Write("any", nil))
	must.OK(t, c.Err())
}
