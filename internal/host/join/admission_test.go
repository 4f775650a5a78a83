// SPDX-License-Identifier: Apache-2.0

package join

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
)

// TestPatiently: it asks again after seconds, later each minute, and as late as a server
// wants, but for an hour at most. A final error ends it.
func TestPatiently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		final := &bao.Error{Kind: bao.KindRefused, Rule: attest.RuleHostDisabled, Status: 403}
		var pauses []time.Duration
		began := time.Now()
		j := &Join{Wait: true, Log: slog.New(slog.DiscardHandler)}
		err := j.patiently(t.Context(), "", func() error {
			pauses, began = append(pauses, time.Since(began)), time.Now()
			switch len(pauses) {
			case 30:
				return &bao.Error{Kind: bao.KindBusy, Status: 429, RetryAfter: 24 * time.Hour}
			case 31:
				return final
			}
			return ErrWaiting
		})
		if !errors.Is(err, final) || len(pauses) != 31 {
			t.Fatalf("%v after %d attempts", err, len(pauses))
		}
		if pauses[1] > 3*time.Second || pauses[29] < 20*time.Second || pauses[29] > time.Minute || pauses[30] != time.Hour {
			t.Errorf("pauses %v", pauses)
		}
		j.Wait = false
		if err := j.patiently(t.Context(), "", func() error { return ErrWaiting }); !errors.Is(err, ErrWaiting) {
			t.Error(err)
		}
	})
}

// A join that does not wait for an operator gives a bad link half a minute, as a renewal does.
func TestNetworkIsWaitedFor(t *testing.T) {
	lost := &bao.Error{Kind: bao.KindUnreachable}
	for name, row := range map[string]struct {
		back   time.Duration // when OpenBao can be reached
		joined bool
	}{"soon": {15 * time.Second, true}, "later": {time.Minute, false}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began, asked := time.Now(), 0
				err := (&Join{Log: slog.New(slog.DiscardHandler)}).patiently(t.Context(), "", func() error {
					if asked++; time.Since(began) < row.back {
						return lost
					}
					return nil
				})
				if took := time.Since(began); (err == nil) != row.joined || asked < 3 || took > 30*time.Second {
					t.Errorf("%v after %s and %d attempts", err, took, asked)
				}
			})
		})
	}
}
