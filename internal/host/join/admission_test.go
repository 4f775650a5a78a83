// SPDX-License-Identifier: Apache-2.0

package join

import (
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/loginkey"
)

// TestRetryBacksOffUntilPermanentError checks that the delay grows from seconds to at most a
// minute, and that a permanent error stops the retries. Retry-After must be honored up to one hour.
func TestRetryBacksOffUntilPermanentError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		permanentErr := &bao.Error{Kind: bao.KindRefused, Rule: attest.RuleHostDisabled, Status: 403}
		var delays []time.Duration
		lastAttempt := time.Now()
		j := &Join{Wait: true, Log: slog.New(slog.DiscardHandler)}
		err := j.retry(t.Context(), "", func() error {
			delays = append(delays, time.Since(lastAttempt))
			lastAttempt = time.Now()
			switch len(delays) {
			case 30:
				return &bao.Error{Kind: bao.KindBusy, Status: 429, RetryAfter: 24 * time.Hour}
			case 31:
				return permanentErr
			}
			return ErrWaiting
		})
		if !errors.Is(err, permanentErr) || len(delays) != 31 {
			t.Fatalf("%v after %d attempts", err, len(delays))
		}
		if delays[1] > 3*time.Second || delays[29] < 20*time.Second || delays[29] > time.Minute || delays[30] != time.Hour {
			t.Errorf("pauses %v", delays)
		}
		j.Wait = false
		if err := j.retry(t.Context(), "", func() error { return ErrWaiting }); !errors.Is(err, ErrWaiting) {
			t.Error(err)
		}
	})
}

// A join that does not wait for approval must still retry network errors for 30 seconds, as a
// renewal does.
func TestRetryWindowWithoutWait(t *testing.T) {
	unreachableErr := &bao.Error{Kind: bao.KindUnreachable}
	for name, tc := range map[string]struct {
		reachableAfter time.Duration // time until OpenBao becomes reachable
		wantJoined     bool
	}{"soon": {15 * time.Second, true}, "later": {time.Minute, false}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				attempts := 0
				err := (&Join{Log: slog.New(slog.DiscardHandler)}).retry(t.Context(), "", func() error {
					attempts++
					if time.Since(start) < tc.reachableAfter {
						return unreachableErr
					}
					return nil
				})
				if elapsed := time.Since(start); (err == nil) != tc.wantJoined || attempts < 3 || elapsed > 30*time.Second {
					t.Errorf("%v after %s and %d attempts", err, elapsed, attempts)
				}
			})
		})
	}
}

func TestJoinWaitsForLoginKeyAndShowsEachKeyOnce(t *testing.T) {
	var keys []loginkey.Public
	j := &Join{OnUnrecordedKey: func(key loginkey.Public, _ string, _ bool) error {
		keys = append(keys, key)
		return nil
	}}
	refusal := &bao.Error{Kind: bao.KindRefused, Rule: attest.RuleLoginKey}
	var shown requestToOperator
	for _, key := range []loginkey.Public{"first", "first", "second"} {
		if err := j.askOperator("", &agent.UnrecordedKeyError{Key: key, Err: refusal}, &shown); !errors.Is(err, ErrWaiting) {
			t.Errorf("got %v", err)
		}
	}
	if !slices.Equal(keys, []loginkey.Public{"first", "second"}) {
		t.Errorf("has shown %v", keys)
	}
	if err := j.askOperator("", refusal, &shown); errors.Is(err, ErrWaiting) {
		t.Error("a host that cannot store a key waits")
	}
	if err := new(Join).askOperator("", &agent.UnrecordedKeyError{Key: "first", Err: refusal}, &shown); errors.Is(err, ErrWaiting) {
		t.Error("a join over SSH waits")
	}
}
