// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/testutil/testca"
)

// TestWhatWasWrongAtTheEnd: an answer that came counts for more than the question that the
// end of the time cut short.
func TestWhatWasWrongAtTheEnd(t *testing.T) {
	ca := testca.New(t, "book")
	served, installed := pair(t, ca, "localhost", x509.ExtKeyUsageServerAuth), pair(t, ca, "localhost", x509.ExtKeyUsageServerAuth)
	address := serve(t, &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{served}}, answer)
	leaf, err := x509.ParseCertificate(installed.Certificate[0])
	if err != nil {
		t.Fatal(err)
	}
	for range 6 {
		ctx, cancel := context.WithTimeout(t.Context(), 10*pollInterval)
		err := AwaitServed(ctx, Target{Address: address, Leaf: leaf, Bundle: ca.RootPEM})
		cancel()
		var other *WrongLeafError
		if !errors.As(err, &other) {
			t.Fatalf("got %v", err)
		}
	}
}

// TestEachAnswerHasItsTime: a service that starts slowly and then reads slowly has the time for
// both. One that goes on with a wrong answer, or that has ended, is given up.
func TestEachAnswerHasItsTime(t *testing.T) {
	silent := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	refused := &net.OpError{Op: "remote error", Err: tls.AlertError(40)}
	other, gone := &WrongLeafError{}, errors.New("gone")
	limits := map[Answer]time.Duration{Silent: time.Hour, Mute: time.Minute, Other: time.Minute, Refused: 10 * time.Second}
	type phase struct {
		until time.Duration
		err   error
	}
	for name, c := range map[string]struct {
		phases []phase // the last one lasts
		ends   time.Duration
		want   error
		took   time.Duration // at least
	}{
		"at once":                {[]phase{{0, nil}}, 0, nil, 0},
		"starts slowly":          {[]phase{{50 * time.Minute, silent}, {50*time.Minute + 50*time.Second, other}, {0, nil}}, 0, nil, 50*time.Minute + 50*time.Second},
		"hangs up while it does": {[]phase{{50 * time.Second, io.EOF}, {100 * time.Second, other}, {0, nil}}, 0, nil, 100 * time.Second},
		"never listens":          {[]phase{{0, silent}}, 0, silent, time.Hour},
		"never reads":            {[]phase{{0, other}}, 0, other, time.Minute},
		"cannot use its files":   {[]phase{{time.Minute / 2, other}, {0, refused}}, 0, refused, 39 * time.Second},
		"ends":                   {[]phase{{0, silent}}, time.Minute, gone, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				ask := func(context.Context) error {
					for _, p := range c.phases {
						if p.until == 0 || time.Since(began) < p.until {
							return p.err
						}
					}
					return nil
				}
				alive := func(context.Context) error {
					if c.ends > 0 && time.Since(began) >= c.ends {
						return gone
					}
					return nil
				}
				err := Await(t.Context(), ask, alive, limits)
				if took := time.Since(began); !errors.Is(err, c.want) || took < c.took || took > c.took+2*time.Second {
					t.Errorf("%v after %s", err, took)
				}
			})
		})
	}
}

// TestAnswersThatAlternate: of two processes that share a port one has not read the new files.
func TestAnswersThatAlternate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		asked := 0
		ask := func(context.Context) error {
			if asked++; asked%2 == 0 {
				return &WrongLeafError{}
			}
			return nil
		}
		if err := Await(t.Context(), ask, nil, map[Answer]time.Duration{Other: time.Minute}); !errors.As(err, new(*WrongLeafError)) {
			t.Errorf("got %v", err)
		}
	})
}
