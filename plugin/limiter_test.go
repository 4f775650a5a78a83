// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/base64"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/overload"
	"funlab.casa/omen/internal/testutil/must"
)

// Waiters are served in FIFO order, with up to three logins before each challenge. Canceled waiters
// are skipped.
func TestLimiterQueueOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &limiter{freeSlots: 1}
		release, err := l.acquire(t.Context(), false)
		must.OK(t, err)
		var order []string
		canceledCtx, cancel := context.WithCancel(t.Context())
		for _, name := range []string{"c1", "c2", "c gone", "c3", "l1", "l gone", "l2", "l3", "l4", "l5"} {
			ctx := t.Context()
			if strings.HasSuffix(name, "gone") {
				ctx = canceledCtx
			}
			go func() {
				release, err := l.acquire(ctx, name[0] == 'l')
				if ctx == canceledCtx {
					if !errors.Is(err, context.Canceled) {
						t.Errorf("%s: %v", name, err)
					}
					return
				}
				must.OK(t, err)
				order = append(order, name)
				release()
			}()
			synctest.Wait()
		}
		cancel()
		synctest.Wait()
		release()
		synctest.Wait()
		if want := []string{"l1", "l2", "l3", "c1", "l4", "l5", "c2", "c3"}; !slices.Equal(order, want) {
			t.Errorf("order %q, want %q", order, want)
		}
		if l.freeSlots != 1 {
			t.Errorf("%d slots are free, want 1", l.freeSlots)
		}
		if _, err := l.acquire(canceledCtx, true); !errors.Is(err, context.Canceled) || l.freeSlots != 1 {
			t.Errorf("acquire with a canceled context: %v, %d free", err, l.freeSlots)
		}
	})
}

// Under heavy load, the limit is never exceeded, and no slot is lost to a waiter that is canceled
// just as it is granted the slot.
func TestLimiterDoesNotLeakSlots(t *testing.T) {
	l := &limiter{freeSlots: 4}
	var active, acquired, canceled atomic.Int64
	var wg sync.WaitGroup
	for i := range 4000 {
		wg.Go(func() {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if i%3 == 0 {
				go cancel()
			}
			release, err := l.acquire(ctx, i%2 == 0)
			if err != nil {
				canceled.Add(1)
				return
			}
			if n := active.Add(1); n > 4 {
				t.Errorf("%d requests are active at once", n)
			}
			acquired.Add(1)
			active.Add(-1)
			release()
		})
	}
	wg.Wait()
	if l.freeSlots != 4 || l.logins.Len() != 0 || l.challenges.Len() != 0 || acquired.Load()+canceled.Load() != 4000 || acquired.Load() < 2666 {
		t.Errorf("%d free, %d and %d wait, %d in, %d out", l.freeSlots, l.logins.Len(), l.challenges.Len(), acquired.Load(), canceled.Load())
	}
}

// While the limiter is full, a login with an invalid challenge is rejected immediately, so that
// large unauthenticated requests do not pile up in memory. A login with a valid challenge waits.
func TestInvalidChallengeIsRejectedBeforeQueuing(t *testing.T) {
	f := newInmemLoginFixture(t)
	good := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	f.backend.loginLimiter.freeSlots = 0
	for name, tc := range map[string]struct {
		mutate func(data map[string]any)
		want   attest.Rule // empty if the request must wait
	}{
		"good": {func(map[string]any) {}, ""},
		"made up": {func(data map[string]any) {
			data["challenge"] = base64.StdEncoding.EncodeToString(make([]byte, sealedChallengeSize))
		}, attest.RuleChallenge},
		"short":        {func(data map[string]any) { data["challenge"] = "AAAA" }, attest.RuleChallenge},
		"another role": {func(data map[string]any) { data["role"] = "other" }, attest.RuleChallenge},
		"none":         {func(data map[string]any) { delete(data, "challenge") }, attest.RuleSyntax},
		"no text":      {func(data map[string]any) { data["challenge"] = 7 }, attest.RuleSyntax},
		"not base64":   {func(data map[string]any) { data["challenge"] = "<>" }, attest.RuleSyntax},
		"too long":     {func(data map[string]any) { data["challenge"] = strings.Repeat("A", 1<<20) }, attest.RuleSize},
	} {
		for _, op := range []logical.Operation{logical.UpdateOperation, logical.AliasLookaheadOperation} {
			data := requestData(t, good)
			tc.mutate(data)
			timeout := time.Minute // a rejected request returns long before this
			if tc.want == "" {
				timeout = 200 * time.Millisecond
			}
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			_, err := f.backend.HandleRequest(ctx, &logical.Request{Operation: op, Path: loginPath, Data: data, Storage: f.storage})
			waited := ctx.Err() != nil
			cancel()
			if got := ruleOf(err); tc.want != "" && got != tc.want || waited != (tc.want == "") {
				t.Errorf("%s: %s: %v, waited: %v", name, op, err, waited)
			}
		}
	}
	f.backend.loginLimiter.freeSlots = 1
	_, err := f.login(good)
	must.OK(t, err) // the precheck did not consume the challenge
}

// A standby does not have the active node's challenge key, so it must forward a login without
// checking the challenge.
func TestStandbySkipsChallengePrecheck(t *testing.T) {
	active := newInmemLoginFixture(t)
	data := requestData(t, active.spireTPM.Answer(t, active.mustChallenge(active.spireTPM, "keylime"), "keylime", testAudience))
	standby := newTestMount(t, active.storage, "mount-1")
	standby.becomeStandby()
	for _, op := range []logical.Operation{logical.UpdateOperation, logical.AliasLookaheadOperation} {
		if _, err := standby.request(op, loginPath, data); !errors.Is(err, logical.ErrReadOnly) {
			t.Errorf("%s: %v", op, err)
		}
	}
}

func TestOverloadDefersChallengesButNotLogins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := must.Get(newBackend("mount"))(t)
		b.loginLimiter.freeSlots = 0
		login := make(chan error)
		go func() {
			_, err := b.waitForSlot(t.Context(), &logical.Request{Path: loginPath})
			login <- err
		}()
		start := time.Now()
		for range 2 {
			_, err := b.HandleRequest(t.Context(), &logical.Request{Operation: logical.UpdateOperation, Path: challengePath})
			if coded, ok := errors.AsType[logical.HTTPCodedError](err); !ok || coded.Code() != http.StatusTooManyRequests {
				t.Errorf("got %v, want HTTP 429", err)
			}
		}
		if held := time.Since(start); held != 2*overload.MaxWait || b.stats.deferrals != 2 || len(b.stats.refusalCounts) != 0 {
			t.Errorf("held for %s, with %d deferrals and the refusals %v", held, b.stats.deferrals, b.stats.refusalCounts)
		}
		b.loginLimiter.release()
		must.OK(t, <-login)
	})
}

func TestUnansweredChallengesBlockNoHost(t *testing.T) {
	f := newInmemLoginFixture(t)
	for range 2 * maxConcurrentLogins {
		f.mustChallenge(f.spireTPM, "keylime")
	}
	_, err := f.login(f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience))
	must.OK(t, err)
}
