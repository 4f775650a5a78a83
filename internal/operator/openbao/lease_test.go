// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/sleep"
)

// fakeLockServer implements the auth method's fleet lock endpoint, and can drop requests or
// responses.
type fakeLockServer struct {
	mu       sync.Mutex
	revision int64
	busy     bool
	writes   int
	// drop decides whether to drop the nth write before it takes effect, or to drop its response
	// afterwards.
	drop func(write int) (before, after bool)
}

func (l *fakeLockServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	reported := l.revision
	if r.Method == http.MethodGet && l.busy {
		reported--
	}
	if r.Method != http.MethodGet {
		l.writes++
		dropRequest, dropResponse := l.drop(l.writes)
		if dropRequest {
			panic(http.ErrAbortHandler)
		}
		if !l.write(w, r) {
			return
		}
		reported = l.revision
		if dropResponse {
			panic(http.ErrAbortHandler)
		}
	}
	until := ""
	if l.busy {
		until = "later"
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"data": map[string]any{"revision": reported, "busy_until": until}})
}

func (l *fakeLockServer) write(w http.ResponseWriter, r *http.Request) bool {
	var body struct {
		Revision int64 `json:"revision"`
		Done     bool  `json:"done"`
	}
	if err := json.NewDecoder(r.Body).Decode(&body); err != nil || body.Revision != l.revision {
		w.WriteHeader(http.StatusBadRequest)
		_, _ = w.Write([]byte(`{"errors":["somebody has been changing the fleet"]}`))
		return false
	}
	l.revision = l.revision + 1
	l.busy = !body.Done
	return true
}

func (l *fakeLockServer) state() (revision int64, busy bool, writes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.revision, l.busy, l.writes
}

// connectToHandler starts a TLS server for handler, points the BAO_ variables at it, and returns a
// client.
func connectToHandler(t *testing.T, handler http.Handler) *Client {
	t.Helper()
	s := httptest.NewTLSServer(handler)
	t.Cleanup(s.Close)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	must.OK(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), 0o600))
	t.Setenv("BAO_ADDR", s.URL)
	t.Setenv("BAO_CACERT", ca)
	t.Setenv("BAO_TOKEN", "s.test")
	server, err := connect(t)
	must.OK(t, err)
	return server
}

// The lock must survive a few failed writes, whether OpenBao received them or not.
func TestLockSurvivesBriefOutage(t *testing.T) {
	testenv.Slow(t)
	for name, drop := range map[string]func(write int) (request, response bool){
		"requests lost":  func(write int) (bool, bool) { return write == 2 || write == 3, false },
		"responses lost": func(write int) (bool, bool) { return false, write == 2 || write == 3 },
	} {
		t.Run(name, func(t *testing.T) {
			l := &fakeLockServer{revision: 7, drop: drop}
			must.OK(t, connectToHandler(t, l).RunLocked(7, 9*time.Second, func(c *Client) error {
				ctx, cancel := context.WithTimeout(c.Context(), time.Minute)
				defer cancel()
				for writes := 0; writes < 4 && sleep.For(ctx, 10*time.Millisecond); {
					_, _, writes = l.state()
				}
				return context.Cause(ctx)
			}))
			if _, busy, _ := l.state(); busy {
				t.Error("the lock was not released")
			}
		})
	}
}

// If the lock cannot be extended, the work must stop before another operator can acquire the lock.
func TestRunLockedStopsBeforeLockExpires(t *testing.T) {
	testenv.Slow(t)
	c := connectToHandler(t, &fakeLockServer{revision: 7, drop: func(write int) (bool, bool) { return write > 1, false }})
	start := time.Now()
	err := c.RunLocked(7, 4*time.Second, func(c *Client) error {
		<-c.Context().Done()
		if elapsed := time.Since(start); elapsed >= 4*time.Second || !IsUnreachable(c.Err()) {
			t.Errorf("work stopped after %s: %v", elapsed, c.Err())
		}
		return nil
	})
	if err == nil {
		t.Error("releasing a lost lock returned no error")
	}
}
