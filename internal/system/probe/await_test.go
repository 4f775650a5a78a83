// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/tlstest"
)

// The error of the last completed probe is more useful than the error of a probe that the deadline
// interrupted.
func TestAwaitServedReturnsLastProbeError(t *testing.T) {
	ca := testca.New(t, "test CA")
	served := tlstest.IssueKeyPair(t, ca, "localhost", x509.ExtKeyUsageServerAuth)
	installed := tlstest.IssueKeyPair(t, ca, "localhost", x509.ExtKeyUsageServerAuth)
	address := tlstest.StartServer(t, &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{served}}, http.NotFound)
	leaf, err := x509.ParseCertificate(installed.Certificate[0])
	must.OK(t, err)
	for range 6 {
		ctx, cancel := context.WithTimeout(t.Context(), 10*pollInterval)
		err := AwaitServed(ctx, Target{Address: address, Leaf: leaf, Bundle: ca.RootPEM})
		cancel()
		if _, ok := errors.AsType[*WrongLeafError](err); !ok {
			t.Fatalf("got %v", err)
		}
	}
}

// A service that starts slowly and then loads its certificate slowly gets the full limit for each
// phase. Await gives up on a service that exceeds one limit or exits.
func TestAwaitAppliesLimitPerOutcome(t *testing.T) {
	errNotListening := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	errHandshake := &net.OpError{Op: "remote error", Err: tls.AlertError(40)}
	errWrongLeaf := &WrongLeafError{}
	errExited := errors.New("gone")
	limits := map[Outcome]time.Duration{NotListening: time.Hour, Unresponsive: time.Minute, WrongCertificate: time.Minute, HandshakeFailed: 10 * time.Second}
	type phase struct {
		until time.Duration
		err   error
	}
	for name, tc := range map[string]struct {
		phases     []phase // the last phase lasts forever
		exitsAfter time.Duration
		want       error
		elapsed    time.Duration // expected duration of Await, as a lower bound
	}{
		"succeeds immediately":              {[]phase{{0, nil}}, 0, nil, 0},
		"starts slowly":                     {[]phase{{50 * time.Minute, errNotListening}, {50*time.Minute + 50*time.Second, errWrongLeaf}, {0, nil}}, 0, nil, 50*time.Minute + 50*time.Second},
		"closes connections while starting": {[]phase{{50 * time.Second, io.EOF}, {100 * time.Second, errWrongLeaf}, {0, nil}}, 0, nil, 100 * time.Second},
		"never listens":                     {[]phase{{0, errNotListening}}, 0, errNotListening, time.Hour},
		"never reloads":                     {[]phase{{0, errWrongLeaf}}, 0, errWrongLeaf, time.Minute},
		"cannot use its files":              {[]phase{{time.Minute / 2, errWrongLeaf}, {0, errHandshake}}, 0, errHandshake, 39 * time.Second},
		"exits":                             {[]phase{{0, errNotListening}}, time.Minute, errExited, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				check := func(context.Context) error {
					for _, p := range tc.phases {
						if p.until == 0 || time.Since(start) < p.until {
							return p.err
						}
					}
					return nil
				}
				alive := func(context.Context) error {
					if tc.exitsAfter > 0 && time.Since(start) >= tc.exitsAfter {
						return errExited
					}
					return nil
				}
				err := Await(t.Context(), check, alive, limits)
				if elapsed := time.Since(start); !errors.Is(err, tc.want) || elapsed < tc.elapsed || elapsed > tc.elapsed+2*time.Second {
					t.Errorf("%v after %s", err, elapsed)
				}
			})
		})
	}
}

// Outcomes alternate if two processes share a port and only one has loaded the new certificate.
func TestAwaitFailsIfOutcomesAlternate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		check := func(context.Context) error {
			calls++
			if calls%2 == 0 {
				return &WrongLeafError{}
			}
			return nil
		}
		if err := Await(t.Context(), check, nil, map[Outcome]time.Duration{WrongCertificate: time.Minute}); !errors.As(err, new(*WrongLeafError)) {
			t.Errorf("got %v", err)
		}
	})
}
