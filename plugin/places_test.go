// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/base64"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// Those that wait go in the order in which they came, three logins before each
// challenge; one that gave up is not waited for.
func TestPlacesInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &places{free: 1}
		leave, err := p.enter(t.Context(), false)
		must.OK(t, err)
		var order []string
		gone, give := context.WithCancel(t.Context())
		for _, who := range []string{"c1", "c2", "c gone", "c3", "l1", "l gone", "l2", "l3", "l4", "l5"} {
			ctx := t.Context()
			if strings.HasSuffix(who, "gone") {
				ctx = gone
			}
			go func() {
				leave, err := p.enter(ctx, who[0] == 'l')
				if ctx == gone {
					if !errors.Is(err, context.Canceled) {
						t.Errorf("%s: %v", who, err)
					}
					return
				}
				must.OK(t, err)
				order = append(order, who)
				leave()
			}()
			synctest.Wait()
		}
		give()
		synctest.Wait()
		leave()
		synctest.Wait()
		if want := []string{"l1", "l2", "l3", "c1", "l4", "l5", "c2", "c3"}; !slices.Equal(order, want) {
			t.Errorf("order %q, want %q", order, want)
		}
		if p.free != 1 {
			t.Errorf("%d places are free, want 1", p.free)
		}
		if _, err := p.enter(gone, true); !errors.Is(err, context.Canceled) || p.free != 1 {
			t.Errorf("who is gone before enters: %v, %d free", err, p.free)
		}
	})
}

// Thousands come and go; no more work at once than there are places, and no place
// is lost to those who give up in the moment of their turn.
func TestPlacesAreKept(t *testing.T) {
	p := &places{free: 4}
	var working, in, out atomic.Int64
	var all sync.WaitGroup
	for i := range 4000 {
		all.Go(func() {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if i%3 == 0 {
				go cancel()
			}
			leave, err := p.enter(ctx, i%2 == 0)
			if err != nil {
				out.Add(1)
				return
			}
			if n := working.Add(1); n > 4 {
				t.Errorf("%d work at once", n)
			}
			in.Add(1)
			working.Add(-1)
			leave()
		})
	}
	all.Wait()
	if p.free != 4 || p.logins.Len() != 0 || p.challenges.Len() != 0 || in.Load()+out.Load() != 4000 || in.Load() < 2666 {
		t.Errorf("%d free, %d and %d wait, %d in, %d out", p.free, p.logins.Len(), p.challenges.Len(), in.Load(), out.Load())
	}
}

// While all places are taken, a login whose challenge is none of ours is refused at
// once: a stranger's megabytes wait for nothing. One that answers a challenge waits.
func TestStrangersDoNotWait(t *testing.T) {
	w := newPlainWorld(t)
	good := w.spire.Answer(t, w.pose(w.spire, "keylime"), "keylime", audience)
	w.b.working.free = 0
	for name, row := range map[string]struct {
		bend func(data map[string]any)
		want attest.Rule // "": it waits
	}{
		"good": {func(map[string]any) {}, ""},
		"made up": {func(data map[string]any) {
			data["challenge"] = base64.StdEncoding.EncodeToString(make([]byte, sealedSize))
		}, attest.RuleChallenge},
		"short":        {func(data map[string]any) { data["challenge"] = "AAAA" }, attest.RuleChallenge},
		"another role": {func(data map[string]any) { data["role"] = "other" }, attest.RuleChallenge},
		"none":         {func(data map[string]any) { delete(data, "challenge") }, attest.RuleSyntax},
		"no text":      {func(data map[string]any) { data["challenge"] = 7 }, attest.RuleSyntax},
		"not base64":   {func(data map[string]any) { data["challenge"] = "<>" }, attest.RuleSyntax},
		"too long":     {func(data map[string]any) { data["challenge"] = strings.Repeat("A", 1<<20) }, attest.RuleSize},
	} {
		for _, op := range []logical.Operation{logical.UpdateOperation, logical.AliasLookaheadOperation} {
			data := body(t, good)
			row.bend(data)
			patience := time.Minute // who is refused never needs it
			if row.want == "" {
				patience = 200 * time.Millisecond
			}
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			_, err := w.b.HandleRequest(ctx, &logical.Request{Operation: op, Path: loginPath, Data: data, Storage: w.s})
			waited := ctx.Err() != nil
			cancel()
			if got := ruleOf(err); row.want != "" && got != row.want || waited != (row.want == "") {
				t.Errorf("%s: %s: %v, waited: %v", name, op, err, waited)
			}
		}
	}
	w.b.working.free = 1
	_, err := w.login(good)
	must.OK(t, err) // looking spent nothing
}

// A standby cannot open the active node's challenges: it passes a login on unopened.
func TestStandbyPassesLoginsOn(t *testing.T) {
	active := newPlainWorld(t)
	data := body(t, active.spire.Answer(t, active.pose(active.spire, "keylime"), "keylime", audience))
	standby := newMount(t, active.s, "mount-1")
	standby.standby()
	for _, op := range []logical.Operation{logical.UpdateOperation, logical.AliasLookaheadOperation} {
		if _, err := standby.request(op, loginPath, data); !errors.Is(err, logical.ErrReadOnly) {
			t.Errorf("%s: %v", op, err)
		}
	}
}
