// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"maps"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// Unauthenticated clients must not get wrapped responses, because OpenBao stores a wrapped response
// for as long as the client asks it to.
func TestWrappedChallengeIsRejected(t *testing.T) {
	f := newInmemLoginFixture(t)
	request := func(path string, data map[string]any) (*logical.Response, error) {
		return f.backend.HandleRequest(t.Context(), &logical.Request{
			Operation: logical.UpdateOperation, Path: path, Data: data, Storage: f.storage,
			WrapInfo: &logical.RequestWrapInfo{TTL: time.Second},
		})
	}
	resp, err := request(challengePath, requestData(t, f.spireTPM.Request("keylime")))
	wantRefusal(t, err, attest.RuleSyntax)
	if resp != nil {
		t.Errorf("response %+v", resp)
	}
	resp, err = request(loginPath, requestData(t, f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)))
	must.OK(t, err)
	if resp.Auth == nil {
		t.Error("a wrapped login gives no token")
	}
}

// token_bound_cidrs restricts the login itself, not only the use of the token.
func TestTokenBoundCIDRsRestrictLogin(t *testing.T) {
	f := newInmemLoginFixture(t) // the fixture sends its requests from 192.0.2.7
	f.write("role/keylime", map[string]any{"token_bound_cidrs": "198.51.100.0/24"})
	f.wantLoginRejected(f.spireTPM, "keylime", attest.RuleRole)
	f.write("role/keylime", map[string]any{"token_bound_cidrs": "198.51.100.0/24,192.0.2.0/29"})
	if auth := f.mustLogin(f.spireTPM, "keylime"); len(auth.BoundCIDRs) != 2 {
		t.Errorf("bound to %v", auth.BoundCIDRs)
	}
	before := f.snapshot()
	m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	_, err := f.backend.HandleRequest(t.Context(), &logical.Request{
		Operation: logical.UpdateOperation, Path: loginPath, Data: requestData(t, m), Storage: f.storage,
	})
	wantRefusal(t, err, attest.RuleRole)
	if !maps.Equal(before, f.snapshot()) {
		t.Error("a refused login changed the storage")
	}
}

// hookStorage calls hook once, right after the first read of key.
type hookStorage struct {
	logical.Storage
	key  string
	hook func()
}

func (s *hookStorage) Get(ctx context.Context, key string) (*logical.StorageEntry, error) {
	entry, err := s.Storage.Get(ctx, key)
	if hook := s.hook; key == s.key && hook != nil {
		s.hook = nil
		hook()
	}
	return entry, err
}

// Two concurrent writes to different fields of one record must both take effect. In particular, a
// removed root must not reappear.
func TestConcurrentUpdatesAreNotLost(t *testing.T) {
	for _, tc := range []struct {
		path                    string
		firstWrite, secondWrite map[string]any
		field                   string
		want                    any
	}{
		{"config", map[string]any{"audiences": testAudience}, map[string]any{"virtual_roots": ""}, "virtual_roots", ""},
		{"role/keylime", map[string]any{"token_ttl": "1m"}, map[string]any{"always_activate": true}, "always_activate", true},
	} {
		t.Run(tc.path, func(t *testing.T) {
			f := newInmemLoginFixture(t)
			storage, done := f.storage, make(chan struct{})
			secondWrite := &testMount{t: t, backend: f.backend, storage: storage}
			f.storage = &hookStorage{Storage: storage, key: tc.path, hook: func() {
				go func() {
					defer close(done)
					_, err := secondWrite.request(logical.UpdateOperation, tc.path, tc.secondWrite)
					if err != nil {
						t.Errorf("second write: %v", err)
					}
				}()
				// Wait only briefly, because the second write may be blocked on a lock that the
				// first write holds.
				select {
				case <-done:
				case <-time.After(100 * time.Millisecond):
				}
			}}
			f.write(tc.path, tc.firstWrite)
			<-done
			if got := secondWrite.mustRequest(logical.ReadOperation, tc.path, nil).Data[tc.field]; got != tc.want {
				t.Errorf("%s is %v, want %v", tc.field, got, tc.want)
			}
		})
	}
}

// OpenBao accepts large request bodies. The plugin must reject a 16 MiB body without allocating
// more than 1 MiB.
func TestOversizedRequestIsRejectedWithoutCopying(t *testing.T) {
	f := newInmemLoginFixture(t)
	for name, field := range map[string]func(text string) (string, any){
		"version": func(text string) (string, any) { return "v", text },
		"role":    func(text string) (string, any) { return "role", text },
		"list":    func(text string) (string, any) { return "intermediates", []any{"", text} },
		"map":     func(text string) (string, any) { return "keys", map[string]any{"a": []any{text}} },
		"name":    func(text string) (string, any) { return text, "" },
	} {
		for _, op := range []logical.Operation{logical.UpdateOperation, logical.AliasLookaheadOperation} {
			key, value := field(strings.Repeat("<", 16<<20))
			data := map[string]any{key: value}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, err := f.request(op, loginPath, data)
			runtime.ReadMemStats(&after)
			wantRefusal(t, err, attest.RuleSize)
			if allocatedBytes := after.TotalAlloc - before.TotalAlloc; allocatedBytes > 1<<20 {
				t.Errorf("%s: %s allocates %d bytes", name, op, allocatedBytes)
			}
		}
	}
}
