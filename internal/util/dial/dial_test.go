// SPDX-License-Identifier: Apache-2.0

package dial

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var loopback = netip.MustParseAddr("127.0.0.1")

// fakeResolver returns the loopback address and err after a delay.
type fakeResolver struct {
	delay time.Duration
	err   error
}

func (r fakeResolver) LookupNetIP(ctx context.Context, _, host string) ([]netip.Addr, error) {
	select {
	case <-time.After(r.delay):
		return []netip.Addr{loopback}, r.err
	case <-ctx.Done():
		return nil, &net.DNSError{Err: "i/o timeout", Name: host, IsTimeout: true}
	}
}

func failingLookup(context.Context, string) ([]netip.Addr, error) { return nil, fs.ErrNotExist }

func listen(t *testing.T) (port string) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	_, port, err = net.SplitHostPort(listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	return port
}

// A lookup can take longer than the connect timeout, for example if the first of two name servers
// is down. The connection attempt must still get its full timeout.
func TestConnectTimeoutExcludesLookup(t *testing.T) {
	d := &Dialer{Resolver: fakeResolver{delay: 1500 * time.Millisecond}, SystemLookup: failingLookup, LookupTimeout: time.Minute, ConnectTimeout: time.Second}
	conn, err := d.DialContext(t.Context(), "tcp", "bao.example.test:"+listen(t))
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.Close()
}

func TestLookupErrorMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for want, resolver := range map[string]fakeResolver{
			"the name bao.example.test was not found in 30 s: no name server answered": {delay: time.Hour},
			"the name bao.example.test was not found: no such host":                    {err: &net.DNSError{Err: "no such host", Name: "bao.example.test", IsNotFound: true}},
		} {
			d := &Dialer{Resolver: resolver, SystemLookup: failingLookup, LookupTimeout: LookupTimeout, ConnectTimeout: ConnectTimeout}
			_, err := d.DialContext(t.Context(), "tcp", "bao.example.test:8200")
			var lookupErr *LookupError
			if !errors.As(err, &lookupErr) || lookupErr.Error() != want {
				t.Errorf("%v, want %s", err, want)
			}
		}
	})
}

func TestDialFallsBackToSystemLookup(t *testing.T) {
	d := New()
	d.Resolver = fakeResolver{err: &net.DNSError{Err: "no such host", IsNotFound: true}}
	d.SystemLookup = func(_ context.Context, host string) ([]netip.Addr, error) {
		if host != "bao.local" {
			return nil, fs.ErrNotExist
		}
		return []netip.Addr{loopback}, nil
	}
	conn, err := d.DialContext(t.Context(), "tcp", "bao.local:"+listen(t))
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.Close()
}

type countingCloser struct{ closed *atomic.Int32 }

func (c countingCloser) Close() error { c.closed.Add(1); return nil }

// TestFirstSuccess checks that the next attempt starts after the hedge delay, or immediately after
// a failure, and that late results are closed.
func TestFirstSuccess(t *testing.T) {
	type server struct {
		delay time.Duration
		err   error
	}
	errDown := errors.New("down")
	for name, tc := range map[string]struct {
		servers     []server
		wantElapsed time.Duration
		wantErr     string
		closed      int32
	}{
		"first succeeds":                         {[]server{{time.Second, nil}, {0, nil}}, time.Second, "", 0},
		"second overtakes slow first":            {[]server{{time.Minute, nil}, {time.Second, nil}}, 3 * time.Second, "", 1},
		"after a failure":                        {[]server{{0, errDown}, {0, nil}}, 0, "", 0},
		"all fail":                               {[]server{{0, errDown}, {time.Second, errors.New("sealed")}}, time.Second, "down\nsealed", 0},
		"slow first succeeds after second fails": {[]server{{time.Minute, nil}, {0, errDown}}, time.Minute, "", 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var closed atomic.Int32
				start := time.Now()
				_, err := FirstSuccess(t.Context(), tc.servers, 2*time.Second, func(_ context.Context, s server) (countingCloser, error) {
					time.Sleep(s.delay)
					return countingCloser{&closed}, s.err
				})
				if wantElapsed := time.Since(start); wantElapsed != tc.wantElapsed {
					t.Errorf("took %s, want %s", wantElapsed, tc.wantElapsed)
				}
				if err == nil != (tc.wantErr == "") || err != nil && !strings.HasPrefix(err.Error(), tc.wantErr) {
					t.Errorf("error %v, want %q", err, tc.wantErr)
				}
				time.Sleep(2 * time.Minute)
				if closed.Load() != tc.closed {
					t.Errorf("%d were closed, want %d", closed.Load(), tc.closed)
				}
			})
		})
	}
}
