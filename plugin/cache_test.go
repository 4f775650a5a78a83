// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/shared/restoregap"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// matchesStored reports whether a cached record equals the stored record at key.
func matchesStored[T any](f *fleetFixture, key string, cached any) bool {
	stored, err := load[T](f.t.Context(), f.storage, key)
	must.OK(f.t, err)
	record, ok := cached.(*T)
	return ok && stored != nil && reflect.DeepEqual(record, stored)
}

// comparersByPrefix holds the instance of matchesStored for the record type under each storage
// prefix.
var comparersByPrefix = map[string]func(*fleetFixture, string, any) bool{
	configKey: matchesStored[config], rolePrefix: matchesStored[role], hostPrefix: matchesStored[host], tpmPrefix: matchesStored[hostRef],
	certPrefix: matchesStored[hostRef], serialPrefix: matchesStored[hostRef], pinPrefix: matchesStored[pinRecord], akPrefix: matchesStored[tpmRef],
	tombstonePrefix: matchesStored[tombstone], ticketPrefix: matchesStored[ticket], pendingPrefix: matchesStored[pendingTPM],
	baselinePrefix: matchesStored[baseline], verdictPrefix: matchesStored[verdictRecord], approvalPrefix: matchesStored[approval], codePrefix: matchesStored[hostRef],
	reportPrefix: matchesStored[hostReportRecord], loginKeyPrefix: matchesStoredLoginKey, restoresKey: matchesStoredRestores,
}

func matchesStoredRestores(f *fleetFixture, _ string, cached any) bool {
	return cached == restoregap.Format(must.Get(loadRestoreGaps(f.t.Context(), f.storage))(f.t)...)
}

// matchesStoredLoginKey also accepts a cached miss.
func matchesStoredLoginKey(f *fleetFixture, key string, cached any) bool {
	return reflect.DeepEqual(cached, must.Get(load[loginKeyRecord](f.t.Context(), f.storage, key))(f.t))
}

// wantCacheCoherent checks that every cached record equals the stored record.
func (f *fleetFixture) wantCacheCoherent() {
	f.t.Helper()
	for _, key := range f.backend.cache.records.Keys() {
		prefix, _, hasSlash := strings.Cut(key, "/")
		if hasSlash {
			prefix += "/"
		}
		cached, ok := f.backend.cache.records.Peek(key)
		if ok && !comparersByPrefix[prefix](f, key, cached) {
			f.t.Errorf("%s is kept as %+v", key, cached)
		}
	}
}

// wantIndexesConsistent checks that the indexes agree with the host records, pins and tombstones.
func (f *fleetFixture) wantIndexesConsistent() {
	f.t.Helper()
	ctx, hostByIndexKey, tpmByAKKey := f.t.Context(), map[string]string{}, map[string]string{}
	for _, key := range f.storedKeys() {
		if name, ok := strings.CutPrefix(key, hostPrefix); ok {
			h, err := load[host](ctx, f.storage, key)
			must.OK(f.t, err)
			for _, indexKey := range h.indexKeys() {
				if hostByIndexKey[indexKey] != "" {
					f.t.Errorf("%s and %s have %s", hostByIndexKey[indexKey], name, indexKey)
				}
				hostByIndexKey[indexKey] = name
			}
		}
		if id, ok := strings.CutPrefix(key, pinPrefix); ok {
			pinRecord, err := load[pinRecord](ctx, f.storage, key)
			must.OK(f.t, err)
			ak, err := pinRecord.parseAK()
			must.OK(f.t, err)
			tpmByAKKey[akKey(ak)] = id
		}
		if id, ok := strings.CutPrefix(key, tombstonePrefix); ok {
			tomb, err := load[tombstone](ctx, f.storage, key)
			must.OK(f.t, err)
			if tomb.AKName != "" {
				tpmByAKKey[akPrefix+tomb.AKName] = id
			}
		}
	}
	f.wantIndexes(hostByIndexKey, tpmByAKKey)
}

func (f *fleetFixture) wantIndexes(hostByIndexKey, tpmByAKKey map[string]string) {
	f.t.Helper()
	hosts := maps.Clone(hostByIndexKey)
	for _, key := range f.storedKeys() {
		prefix, id, _ := strings.Cut(key, "/")
		switch prefix + "/" {
		case tpmPrefix, certPrefix, serialPrefix:
			ref, err := load[hostRef](f.t.Context(), f.storage, key)
			must.OK(f.t, err)
			if hostByIndexKey[key] != ref.Host {
				f.t.Errorf("%s says %s, the records say %q", key, ref.Host, hostByIndexKey[key])
			}
			delete(hostByIndexKey, key)
		case akPrefix:
			ref, err := load[tpmRef](f.t.Context(), f.storage, key)
			must.OK(f.t, err)
			if tpmByAKKey[key] != string(ref.TPMID) {
				f.t.Errorf("%s says %s, the pins say %q", key, ref.TPMID, tpmByAKKey[key])
			}
			delete(tpmByAKKey, key)
		case approvalPrefix:
			a, err := load[approval](f.t.Context(), f.storage, key)
			must.OK(f.t, err)
			if ref, err := load[hostRef](f.t.Context(), f.storage, codeKey(a.Code)); err != nil || ref == nil || ref.Host != id {
				f.t.Errorf("%s has %s, which the index says is %v's", key, a.Code, ref)
			}
		case tombstonePrefix, pendingPrefix:
			for indexKey, host := range hosts {
				if tombstoneName(indexKey) == id {
					f.t.Errorf("%s and host %s are there", key, host)
				}
			}
		}
	}
	delete(tpmByAKKey, "")
	if len(tpmByAKKey) != 0 {
		f.t.Errorf("pinned and in no index: %v", tpmByAKKey)
	}
	for indexKey := range hostByIndexKey {
		if f.snapshot()[indexKey] == "" {
			f.t.Errorf("%s is in no index", indexKey)
		}
	}
}

// randomActor performs random operator requests and logins.
type randomActor struct {
	f       *fleetFixture
	rng     *rand.Rand
	tpms    []*attacker.TPM
	tickets []attest.Ticket
}

func newRandomActor(f *fleetFixture, seed uint64) *randomActor {
	a := &randomActor{f: f, rng: rand.New(rand.NewPCG(seed, 1))} //nolint:gosec // seeded so that a failure can be reproduced
	for range 5 {
		tpm := f.newTPM()
		a.tpms = append(a.tpms, tpm, f.withOtherEK(tpm))
	}
	return a
}

func pick[T any](a *randomActor, list ...T) T { return list[a.rng.IntN(len(list))] }

func (a *randomActor) randomHost() string { return pick(a, "spire", "auth", "third") }

func (a *randomActor) randomTPMID() string { return tpmIDOf(a.f.t, pick(a, a.tpms...)) }

// request sends an operator request. Error responses and transaction conflicts are expected and
// ignored.
func (a *randomActor) request(op logical.Operation, path string, data map[string]any) {
	_, err := a.f.backend.HandleRequest(context.Background(), &logical.Request{
		Operation: op, Path: path, Data: data, Storage: a.f.storage,
	})
	if err != nil && !strings.Contains(err.Error(), "transaction commit failed") {
		a.f.t.Errorf("%s %s: %v", op, path, err)
	}
}

// randomOperation performs a randomly chosen operator action.
func (a *randomActor) randomOperation() {
	update, remove := logical.UpdateOperation, logical.DeleteOperation
	switch a.rng.IntN(16) {
	case 0, 1:
		a.request(update, "host/"+a.randomHost(), map[string]any{"tpm_ids": []string{a.randomTPMID()}, "roles": pick(a, allRoles, "allow-list")})
	case 2:
		a.request(update, "host/"+a.randomHost(), map[string]any{"tpm_ids": []string{a.randomTPMID(), a.randomTPMID()}})
	case 3:
		sum, serial := a.f.certificateHashes(pick(a, a.tpms...).EKCertificate)
		a.request(update, "host/"+a.randomHost(), pick(a,
			map[string]any{"ek_certificate_sha256": sum, "ek_issuer_serial": "", "roles": allRoles},
			map[string]any{"ek_certificate_sha256": "", "ek_issuer_serial": serial, "roles": allRoles}))
	case 4:
		a.request(remove, "host/"+a.randomHost(), nil)
	case 5:
		a.request(update, "host/"+a.randomHost()+"/"+pick(a, "disable", "quarantine"), nil)
	case 6:
		a.request(update, "host/"+a.randomHost()+"/accept-reset", nil)
		a.request(update, "host/"+a.randomHost()+"/enable", nil)
	case 7:
		a.request(update, "host/"+a.randomHost()+"/replace", map[string]any{"tpm_ids": a.randomTPMID()})
	case 8, 9:
		a.request(remove, tombstonePrefix+a.randomTPMID(), nil)
		sum, serial := a.f.certificateHashes(pick(a, a.tpms...).EKCertificate)
		a.request(remove, tombstonePrefix+pick(a, "certificate-"+sum, "serial-"+serial), nil)
	case 10:
		a.request(update, pendingPrefix+a.randomTPMID()+"/"+pick(a, "approve", "deny"), map[string]any{"name": a.randomHost(), "roles": allRoles})
	case 11:
		a.request(update, "role/"+pick(a, strings.Split(allRoles, ",")...), map[string]any{"token_ttl": a.rng.IntN(60) + 1})
	case 12:
		a.request(update, "inventory", map[string]any{"hosts": []any{map[string]any{"name": a.randomHost(), "tpm_ids": []any{a.randomTPMID()}, "roles": allRoles}}})
	case 13, 14:
		code := attest.TPMID(a.randomTPMID()).Code().String()
		a.request(update, approvalPrefix+a.randomHost(), map[string]any{"code": code, "roles": allRoles, "ttl": pick(a, "1h", "1s")})
	default:
		a.issueTicket()
	}
}

func (a *randomActor) issueTicket() {
	resp, err := a.f.backend.HandleRequest(context.Background(), &logical.Request{
		Operation: logical.UpdateOperation, Path: "ticket", Storage: a.f.storage, WrapInfo: &logical.RequestWrapInfo{TTL: 1},
		Data: map[string]any{"host": a.randomHost(), "role": "ticket", "roles": allRoles, "any_tpm": true},
	})
	if err != nil || resp.IsError() {
		return
	}
	secret, err := ticketFromResponse(resp)
	must.OK(a.f.t, err)
	a.tickets = append(a.tickets, secret)
}

// randomListedTPM returns a random TPM that a host record lists, or any TPM if none is listed.
func (a *randomActor) randomListedTPM() *attacker.TPM {
	var listed []*attacker.TPM
	for _, tpm := range a.tpms {
		if entry, err := a.f.storage.Get(context.Background(), tpmPrefix+tpmIDOf(a.f.t, tpm)); err == nil && entry != nil {
			listed = append(listed, tpm)
		}
	}
	if len(listed) == 0 {
		listed = a.tpms
	}
	return pick(a, listed...)
}

// randomLogin logs in with a random TPM and role. The proof is valid, but the TPM may have been
// reset or cleared first.
func (a *randomActor) randomLogin() {
	tpm := pick(a, pick(a, a.tpms...), a.randomListedTPM(), a.randomListedTPM())
	switch a.rng.IntN(16) {
	case 0, 1:
		tpm.Reset()
	case 2:
		tpm.Clear()
	}
	l := loginAs(pick(a, methodAllowList, methodTicket, methodPending))
	if len(a.tickets) > 0 && a.rng.IntN(3) == 0 {
		l = loginWithTicket(pick(a, a.tickets...))
	}
	if _, err := tpm.Attest(context.Background(), attacker.Handler(a.f.serve), l); err != nil {
		a.f.t.Errorf("login: %v", err)
	}
}

// wantSameDecisionWithCache checks that a login gets the same decision from the cache as from
// storage.
func (a *randomActor) wantSameDecisionWithCache() {
	f, l := a.f, loginAs(pick(a, methodAllowList, methodTicket, methodPending))
	f.t.Helper()
	tpm := pick(a, a.tpms...)
	c, err := tpm.Challenge(f.t.Context(), attacker.Handler(f.serve), l.Role)
	must.OK(f.t, err)
	m, err := tpm.Answer(c, l)
	must.OK(f.t, err)
	s, err := f.backend.challenges.peek(m.Challenge, m.Role)
	must.OK(f.t, err)
	ak, err := attest.AKFromPoint(s.akX, s.akY)
	must.OK(f.t, err)
	quote, err := verify.Login(m, verify.Challenge{Kind: s.kind, AK: ak, Secret: s.secret[:], Selection: s.selection}, []string{testAudience})
	must.OK(f.t, err)
	p := proof{request: m, challenge: s, ak: ak, quote: quote}
	// Stop the clock, so that no approval expires between the decisions.
	clock := f.backend.wallClock
	now := clock()
	f.backend.wallClock = func() time.Time { return now }
	defer func() { f.backend.wallClock = clock }()
	var decisions []string
	for _, rd := range []recordReader{f.backend.cachedReader(f.storage), {storage: f.storage}, f.backend.cachedReader(f.storage)} {
		a, err := f.backend.decide(f.t.Context(), rd, p)
		text := fmt.Sprint(err)
		if err == nil {
			text = fmt.Sprintf("%s %+v %+v, %d writes", a.hostName, *a.hostRecord, a.pin, len(a.requiredWrites(nil)))
		}
		decisions = append(decisions, text)
	}
	if decisions[0] != decisions[1] || decisions[1] != decisions[2] {
		f.t.Errorf("decided as %q", decisions)
	}
}

// After any sequence of operations and logins, the cache must match the storage, logins must get
// the same decision from both, and the indexes must agree with the records.
func TestRandomOperationsKeepCacheConsistent(t *testing.T) { testRandomOperations(t, 100) }

func testRandomOperations(t *testing.T, steps int) {
	t.Parallel()
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			f := newFleetFixture(t, s)
			seed := rand.Uint64() //nolint:gosec // seeded so that a failure can be reproduced
			t.Logf("seed %d", seed)
			a := newRandomActor(f, seed)
			for range steps {
				if a.rng.IntN(2) == 0 {
					a.randomOperation()
				} else {
					a.randomLogin()
				}
				a.wantSameDecisionWithCache()
				f.wantCacheCoherent()
				f.wantIndexesConsistent()
				if t.Failed() {
					t.FailNow()
				}
			}
			logins := f.read("statistics")["logins"].(uint64)
			t.Logf("%d logins, refused: %v", logins, f.read("statistics")["refused"])
			if logins == 0 {
				t.Error("no login succeeded")
			}
		})
	}
}

// TestConcurrentRandomOperationsKeepCacheConsistent repeats TestRandomOperationsKeepCacheConsistent
// with four concurrent actors.
func TestConcurrentRandomOperationsKeepCacheConsistent(t *testing.T) {
	t.Parallel()
	for name, s := range testStorages(t) {
		t.Run(name, func(t *testing.T) {
			f := newFleetFixture(t, s)
			seed := rand.Uint64() //nolint:gosec // seeded so that a failure can be reproduced
			t.Logf("seed %d", seed)
			verifier := newRandomActor(f, seed)
			var wg sync.WaitGroup
			for i := range uint64(4) {
				a := newRandomActor(f, seed+i)
				a.tpms = nil
				for _, tpm := range verifier.tpms {
					a.tpms = append(a.tpms, tpm.Clone())
				}
				wg.Go(func() {
					for range 100 {
						if a.rng.IntN(3) == 0 {
							a.randomOperation()
						} else {
							a.randomLogin()
						}
					}
				})
			}
			wg.Wait()
			f.wantCacheCoherent()
			f.wantIndexesConsistent()
			for range 20 {
				verifier.wantSameDecisionWithCache()
			}
		})
	}
}

// A record is read from storage once, and again only after OpenBao invalidates its key.
func TestRecordsAreCachedUntilInvalidated(t *testing.T) {
	s := &readTrackingStorage{Storage: new(logical.InmemStorage)}
	f := newFleetFixture(t, s)
	tpm := f.newEnrolledTPM("spire")
	f.mustLogin(tpm, loginAs(methodAllowList))
	s.keys = nil
	for range 20 {
		f.mustLogin(tpm, loginAs(methodAllowList))
	}
	if len(s.keys) != 0 {
		t.Errorf("a renewal reads %v", s.keys)
	}
	h, err := load[host](t.Context(), f.storage, hostPrefix+"spire")
	must.OK(t, err)
	h.State = hostQuarantined
	must.OK(t, save(t.Context(), f.storage, hostPrefix+"spire", h))
	f.backend.InvalidateKey(t.Context(), hostPrefix+"spire")
	f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.keys, hostPrefix+"spire") {
		t.Errorf("read: %v", s.keys)
	}
}

// readTrackingStorage records the keys and prefixes that are read through it.
type readTrackingStorage struct {
	logical.Storage
	mu   sync.Mutex
	keys []string
}

func (r *readTrackingStorage) Get(ctx context.Context, key string) (*logical.StorageEntry, error) {
	r.mu.Lock()
	r.keys = append(r.keys, key)
	r.mu.Unlock()
	return r.Storage.Get(ctx, key)
}

func (r *readTrackingStorage) ListPage(ctx context.Context, prefix, after string, limit int) ([]string, error) {
	r.mu.Lock()
	r.keys = append(r.keys, prefix)
	r.mu.Unlock()
	return r.Storage.ListPage(ctx, prefix, after, limit)
}

// lateCommitStorage applies a commit even if the caller's context is canceled first, as OpenBao's
// storage does.
type lateCommitStorage struct {
	logical.TransactionalStorage
	release       chan struct{} // commits block until this channel is closed
	commitStarted chan struct{} // if not nil, signaled when a commit starts
}

type lateCommitTx struct {
	logical.Transaction
	*lateCommitStorage
	detached bool
}

func (l *lateCommitStorage) BeginTx(ctx context.Context) (logical.Transaction, error) {
	tx, err := l.TransactionalStorage.BeginTx(ctx)
	return &lateCommitTx{Transaction: tx, lateCommitStorage: l}, err
}

func (l *lateCommitTx) Rollback(ctx context.Context) error {
	if l.detached {
		return nil // the commit is already under way
	}
	return l.Transaction.Rollback(ctx)
}

func (l *lateCommitTx) Commit(ctx context.Context) error {
	release := l.release
	if l.commitStarted != nil {
		l.commitStarted <- struct{}{}
	}
	select {
	case <-release:
		return l.Transaction.Commit(ctx)
	case <-ctx.Done():
		l.detached = true
		go func() {
			<-release
			_ = l.Transaction.Commit(context.Background())
		}()
		return ctx.Err()
	}
}

// The quarantine must take effect even if the operator's client cancels the request during the
// commit. The cache must not keep the old record.
func TestQuarantineAppliesAfterClientCancels(t *testing.T) {
	s := &lateCommitStorage{TransactionalStorage: testStorages(t)["transactional"].(logical.TransactionalStorage), release: make(chan struct{})}
	close(s.release)
	f := newLoginFixture(t, s)
	f.mustLogin(f.spireTPM, "keylime")
	s.release = make(chan struct{})
	s.commitStarted = make(chan struct{})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() {
		_, err := f.backend.HandleRequest(ctx, &logical.Request{
			Operation: logical.UpdateOperation, Path: "host/spire/quarantine", Storage: s,
		})
		done <- err
	}()
	<-s.commitStarted
	cancel()
	close(s.release)
	must.OK(t, <-done)
	s.commitStarted = nil
	f.wantLoginRejected(f.spireTPM, "keylime", attest.RuleHostDisabled)
}

// A write that exceeds writeTimeout may still be applied at any time. Its keys must be read from
// storage until a later write to them has finished.
func TestTimedOutWriteBypassesCache(t *testing.T) {
	s := &lateCommitStorage{TransactionalStorage: testStorages(t)["transactional"].(logical.TransactionalStorage), release: make(chan struct{})}
	close(s.release)
	f := newLoginFixture(t, s)
	f.mustLogin(f.spireTPM, "keylime")
	s.release = make(chan struct{})
	f.backend.writeTimeout = time.Millisecond
	if _, err := f.request(logical.UpdateOperation, "host/spire/quarantine", nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("got %v", err)
	}
	// The login succeeds because the quarantine has been neither applied nor confirmed.
	f.mustLogin(f.spireTPM, "keylime")
	close(s.release)
	wait.For(t, time.Minute, "the timed-out write to be applied", func() bool {
		h, err := load[host](t.Context(), s, hostPrefix+"spire")
		must.OK(t, err)
		return h.State == hostQuarantined
	})
	f.wantLoginRejected(f.spireTPM, "keylime", attest.RuleHostDisabled)
}
