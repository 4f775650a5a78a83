// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestChallengeIsSingleUse(t *testing.T) {
	f := newInmemLoginFixture(t)
	m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	_, err := f.login(m)
	must.OK(t, err)
	_, err = f.login(m)
	wantRefusal(t, err, attest.RuleFreshness)

	// A failed login also consumes the challenge.
	good := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	bad := good
	bad.Signature = f.otherTPM.Sign(t, bad.Quote)
	_, err = f.login(bad)
	wantRefusal(t, err, attest.RuleSignature)
	_, err = f.login(good)
	wantRefusal(t, err, attest.RuleFreshness)
}

func TestReplayedQuoteIsRejected(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.mustLogin(f.spireTPM, "keylime")
	m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	m.Challenge = f.mustChallenge(f.spireTPM, "keylime").Challenge
	_, err := f.login(m)
	wantRefusal(t, err, attest.RuleFreshness)
}

func TestChallengeExpires(t *testing.T) {
	f := newInmemLoginFixture(t)
	for _, tc := range []struct {
		age  time.Duration
		want attest.Rule
	}{
		{maxChallengeAge, ""},
		{maxChallengeAge + 1, attest.RuleFreshness},
		{-1, attest.RuleFreshness},
	} {
		m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
		f.clock.Add(int64(tc.age))
		_, err := f.login(m)
		if tc.want == "" {
			must.OK(t, err)
			continue
		}
		wantRefusal(t, err, tc.want)
	}
}

func TestChallengeScope(t *testing.T) {
	s := new(logical.InmemStorage)
	f := newLoginFixture(t, s)
	f.write("role/other", map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0,2,4,7"})
	f.write("host/spire", map[string]any{"roles": "keylime,other"})

	t.Run("role", func(t *testing.T) {
		m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
		m.Role = "other"
		_, err := f.login(m)
		wantRefusal(t, err, attest.RuleChallenge)
	})
	t.Run("process", func(t *testing.T) {
		m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
		_, err := newTestMount(t, s, "mount-1").login(m)
		wantRefusal(t, err, attest.RuleChallenge)
	})
	t.Run("mount", func(t *testing.T) {
		// Another mount must not be able to decrypt the challenge even with the same key, because
		// the mount's UUID is authenticated too.
		other := newTestMount(t, s, "mount-2")
		other.backend.challenges.aead = f.backend.challenges.aead
		other.backend.challenges.window = f.backend.challenges.window
		m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
		_, err := other.login(m)
		wantRefusal(t, err, attest.RuleChallenge)
		_, err = f.login(m)
		must.OK(t, err)
	})
	t.Run("removed mount", func(t *testing.T) {
		m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
		f.backend.Cleanup(t.Context())
		_, err := f.login(m)
		wantRefusal(t, err, attest.RuleChallenge)
		_, err = f.challenge(f.spireTPM.Request("keylime"))
		wantRefusal(t, err, attest.RuleInternal)
	})
}

func TestChallengeIsSingleUseUnderConcurrency(t *testing.T) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			f := newLoginFixture(t, s)
			for range 10 {
				data := requestData(t, f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience))
				var accepted atomic.Int32
				var wg sync.WaitGroup
				for range 8 {
					wg.Go(func() {
						resp, err := f.request(logical.UpdateOperation, loginPath, data)
						switch {
						case err == nil && resp.Auth != nil:
							accepted.Add(1)
						case err == nil || resp != nil:
							t.Errorf("neither token nor refusal: %v, %v", resp, err)
						}
					})
				}
				wg.Wait()
				if accepted.Load() != 1 {
					t.Fatalf("%d of 8 logins succeeded", accepted.Load())
				}
			}
		})
	}
}

// All of the concurrent logins must succeed.
func TestConcurrentFirstLoginsCreateOnePin(t *testing.T) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			f := newLoginFixture(t, s)
			var bodies []map[string]any
			for range 8 {
				bodies = append(bodies, requestData(t, f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)))
			}
			var wg sync.WaitGroup
			for _, data := range bodies {
				wg.Go(func() {
					if _, err := f.request(logical.UpdateOperation, loginPath, data); err != nil {
						t.Errorf("refused: %v", err)
					}
				})
			}
			wg.Wait()
			pins := 0
			for _, key := range f.storedKeys() {
				if key == pinPrefix+f.tpmID(f.spireTPM) || key == akKey(f.spireTPM.AK) {
					pins++
				}
			}
			if pins != 2 {
				t.Errorf("stored: %v", f.storedKeys())
			}
		})
	}
}

// rendezvousStorage provokes a race: it makes two readers of one storage key wait up to 100 ms for
// each other. Unless the code under test holds a lock, both then proceed at the same time.
type rendezvousStorage struct {
	logical.Storage
	key     string
	arrived chan struct{}
}

func (s *rendezvousStorage) Get(ctx context.Context, key string) (*logical.StorageEntry, error) {
	entry, err := s.Storage.Get(ctx, key)
	if key == s.key {
		select {
		case s.arrived <- struct{}{}:
		case <-s.arrived:
		case <-time.After(100 * time.Millisecond):
		}
	}
	return entry, err
}

// If two TPMs present the same AK at once, one pins it and the other is rejected.
func TestConcurrentTPMsCannotPinSameAK(t *testing.T) {
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			f := newLoginFixture(t, s)
			f.write("host/auth", map[string]any{"tpm_ids": f.tpmID(f.otherTPM), "roles": "keylime"})
			f.otherTPM.StealAK(f.spireTPM)
			firstLogin := requestData(t, f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience))
			secondLogin := requestData(t, f.otherTPM.Answer(t, f.mustChallenge(f.otherTPM, "keylime"), "keylime", testAudience))
			if name == "plain" {
				f.storage = &rendezvousStorage{Storage: s, key: akKey(f.spireTPM.AK), arrived: make(chan struct{})}
			}
			var accepted atomic.Int32
			var wg sync.WaitGroup
			for _, data := range []map[string]any{firstLogin, secondLogin} {
				wg.Go(func() {
					_, err := f.request(logical.UpdateOperation, loginPath, data)
					if err == nil {
						accepted.Add(1)
						return
					}
					checkRefusal(t, err, attest.RuleTPMTaken)
				})
			}
			wg.Wait()
			if accepted.Load() != 1 {
				t.Errorf("%d of 2 logins succeeded", accepted.Load())
			}
		})
	}
}

// pinBlockingStorage blocks the write of a pin record until the test closes the changed channel, or
// for at most 100 ms.
type pinBlockingStorage struct {
	logical.Storage
	writing, changed chan struct{}
}

func (s *pinBlockingStorage) Put(ctx context.Context, entry *logical.StorageEntry) error {
	if strings.HasPrefix(entry.Key, pinPrefix) {
		close(s.writing)
		select {
		case <-s.changed:
		case <-time.After(100 * time.Millisecond):
		}
	}
	return s.Storage.Put(ctx, entry)
}

// Deleting a host during its login must not leave an orphaned pin record, even if the storage has
// no transactions.
func TestHostDeletedDuringLoginLeavesNoPin(t *testing.T) {
	f := newInmemLoginFixture(t)
	data := requestData(t, f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience))
	s := &pinBlockingStorage{Storage: f.storage, writing: make(chan struct{}), changed: make(chan struct{})}
	f.storage = s
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := f.request(logical.UpdateOperation, loginPath, data); err != nil {
			t.Errorf("refused: %v", err)
		}
	})
	<-s.writing
	f.mustRequest(logical.DeleteOperation, "host/spire", nil)
	close(s.changed)
	wg.Wait()
	f.deleteTombstone(f.spireTPM)
	if slices.ContainsFunc(f.storedKeys(), func(key string) bool {
		return strings.HasPrefix(key, pinPrefix) || strings.HasPrefix(key, akPrefix)
	}) {
		t.Errorf("left behind: %v", f.storedKeys())
	}
}

func checkRefusal(t *testing.T, err error, want attest.Rule) {
	t.Helper()
	if err.Error() != attest.RefusalPrefix+string(want) {
		t.Errorf("got %v, want %s", err, want)
	}
}

// Neither the alias lookahead nor role resolution may consume the challenge.
func TestAliasLookaheadDoesNotConsumeChallenge(t *testing.T) {
	f := newInmemLoginFixture(t)
	m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	for range 100 {
		resp := f.mustRequest(logical.AliasLookaheadOperation, loginPath, requestData(t, m))
		if resp.Auth.Alias.Name != f.tpmID(f.spireTPM) || resp.Auth.ClientToken != "" || len(resp.Auth.Policies) != 0 {
			t.Fatalf("look-ahead gives %+v", resp.Auth)
		}
		if resp := f.mustRequest(logical.ResolveRoleOperation, loginPath, requestData(t, m)); resp.Data["role"] != "keylime" {
			t.Fatalf("role is %v", resp.Data)
		}
	}
	_, err := f.login(m)
	must.OK(t, err)
	m.Challenge[30] ^= 1
	_, err = f.request(logical.AliasLookaheadOperation, loginPath, requestData(t, m))
	wantRefusal(t, err, attest.RuleChallenge)
}

// OpenBao resolves the role for quotas on the login path, even for a challenge request.
func TestResolveRoleAcceptsChallengeRequest(t *testing.T) {
	f := newInmemLoginFixture(t)
	resp := f.mustRequest(logical.ResolveRoleOperation, loginPath, requestData(t, f.spireTPM.Request("keylime")))
	if resp.Data["role"] != "keylime" {
		t.Errorf("role is %v", resp.Data)
	}
	for _, data := range []map[string]any{nil, {"role": ""}, {"role": 7}, {"role": []any{}}} {
		if resp, err := f.request(logical.ResolveRoleOperation, loginPath, data); err == nil {
			t.Errorf("role of %v is %v", data, resp)
		}
	}
}

// A flood of challenge requests writes nothing, and does not invalidate a challenge issued before
// it.
func TestChallengeFloodStoresNothing(t *testing.T) {
	f := newInmemLoginFixture(t)
	first := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	before := f.snapshot()
	data := requestData(t, f.otherTPM.Request("keylime"))
	for range 1000 {
		f.mustRequest(logical.UpdateOperation, challengePath, data)
	}
	if !maps.Equal(before, f.snapshot()) {
		t.Error("challenges were stored")
	}
	_, err := f.login(first)
	must.OK(t, err)
}

func TestReplayWindow(t *testing.T) {
	window := new(replayWindow)
	if window.consume(0) {
		t.Error("spent a counter that was not issued")
	}
	first := window.issue()
	for range replayWindowSize - 1 {
		window.issue()
	}
	if !window.consume(first) || window.consume(first) {
		t.Error("the oldest counter in the window must be accepted exactly once")
	}
	second := first + 1
	last := window.issue()
	if window.consume(first) {
		t.Error("a counter came back when its slot was issued again")
	}
	if !window.consume(last) || window.consume(last) || window.consume(last+1) {
		t.Error("the last counter must be accepted exactly once, and the next one not at all")
	}
	if !window.consume(second) {
		t.Error("the oldest counter in the window was rejected")
	}
	window.issue()
	if window.consume(second) || window.consume(1<<63) {
		t.Error("spent a counter outside the window")
	}
}

func TestChallengeSealRoundTrip(t *testing.T) {
	for _, kind := range []attest.Kind{attest.KindActivate, attest.KindKnown} {
		for _, selection := range []attest.Selection{
			{Bank: "sha256", PCRs: []int{0}}, {Bank: "sha384", PCRs: []int{0, 7, 8, 23}},
		} {
			m := newTestMount(t, new(logical.InmemStorage), "mount-1")
			s := &challengeState{kind: kind, ekClass: attest.ClassFirmware, selection: selection}
			for i, part := range []*[32]byte{&s.roleHash, &s.configHash, &s.tpmHash, &s.ekCertHash, &s.ekCertMirrorHash, &s.issuerSerialHash, &s.akX, &s.akY, &s.secret} {
				part[0] = byte(i + 1)
			}
			s.roleNameHash = sha256Of("r")
			token, err := m.backend.challenges.seal(s)
			must.OK(t, err)
			if len(token) != sealedChallengeSize || sealedChallengeSize > attest.MaxChallenge {
				t.Fatalf("challenge of %d bytes", len(token))
			}
			got, err := m.backend.challenges.consume(token, "r")
			must.OK(t, err)
			if !equalChallengeState(got, s) {
				t.Errorf("sealed %+v, opened %+v", s, got)
			}
		}
	}
}

// Removing a vendor's root must also invalidate the challenges that were issued before the removal.
func TestConfigChangeInvalidatesOpenChallenges(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.mustLogin(f.spireTPM, "keylime")
	c := f.mustChallenge(f.spireTPM, "keylime")
	f.write("config", map[string]any{"virtual_roots": ""})
	_, err := f.login(f.spireTPM.Answer(t, c, "keylime", testAudience))
	wantRefusal(t, err, attest.RuleState)
}
