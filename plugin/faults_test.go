// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"maps"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/openbao/openbao/sdk/v2/logical"
	"github.com/openbao/openbao/sdk/v2/physical/inmem"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
)

func sha256Of(s string) [sha256.Size]byte { return sha256.Sum256([]byte(s)) }

func equalChallengeState(a, state *challengeState) bool { return reflect.DeepEqual(a, state) }

// failingStorage fails the n-th Get, Put or Delete.
type failingStorage struct {
	logical.Storage
	gets, puts, deletes int // countdown to the failing call of each kind; 0 never fails
}

var errInjected = errors.New("disk on fire")

func failAfterCountdown(n *int) error {
	if *n == 0 {
		return nil
	}
	*n--
	if *n == 0 {
		return errInjected
	}
	return nil
}

func (s *failingStorage) Get(ctx context.Context, key string) (*logical.StorageEntry, error) {
	if err := failAfterCountdown(&s.gets); err != nil {
		return nil, err
	}
	return s.Storage.Get(ctx, key)
}

func (s *failingStorage) Put(ctx context.Context, e *logical.StorageEntry) error {
	if err := failAfterCountdown(&s.puts); err != nil {
		return err
	}
	return s.Storage.Put(ctx, e)
}

func (s *failingStorage) Delete(ctx context.Context, key string) error {
	if err := failAfterCountdown(&s.deletes); err != nil {
		return err
	}
	return s.Storage.Delete(ctx, key)
}

// wantStorageFailure checks that the client gets only the generic storage error, and that the cause
// is logged.
func wantStorageFailure(t *testing.T, m *testMount, err, cause error) {
	t.Helper()
	coded, ok := err.(logical.HTTPCodedError) //nolint:errorlint // the plugin protocol does not unwrap errors
	if !ok || coded.Code() != http.StatusInternalServerError || coded.Error() != storageFailedMessage {
		t.Errorf("client got error %v", err)
	}
	if !strings.Contains(m.logs.String(), cause.Error()) {
		t.Errorf("log: %s", m.logs)
	}
}

// A failure of any storage read or write must fail the login. The client must get no token, and
// must not see the storage's error message.
func TestStorageFailureDeniesLogin(t *testing.T) {
	s := &failingStorage{Storage: new(logical.InmemStorage)}
	f := newLoginFixture(t, s)
	for _, op := range []struct {
		name        string
		count       *int
		minFailures int
	}{
		{"get", &s.gets, 6},
		{"put", &s.puts, 2},
	} {
		failed := 0
		for n := 1; ; n++ {
			must.OK(t, s.Storage.Delete(t.Context(), pinPrefix+f.tpmID(f.spireTPM)))
			must.OK(t, s.Storage.Delete(t.Context(), akKey(f.spireTPM.AK)))
			f.dropCache()
			m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
			f.dropCache()
			*op.count = n
			auth, err := f.login(m)
			if *op.count > 0 { // the login needed fewer than n operations
				*op.count = 0
				must.OK(t, err)
				break
			}
			failed++
			if auth != nil {
				t.Fatalf("%s %d fails, and there is a token", op.name, n)
			}
			wantStorageFailure(t, f.testMount, err, errInjected)
		}
		if failed < op.minFailures {
			t.Errorf("only %d %ss of a login could fail", failed, op.name)
		}
	}
}

func TestChallengeFailsOnStorageError(t *testing.T) {
	s := &failingStorage{Storage: new(logical.InmemStorage)}
	f := newLoginFixture(t, s)
	for n := 1; n <= 3; n++ {
		f.dropCache()
		s.gets = n
		_, err := f.challenge(f.spireTPM.Request("keylime"))
		wantStorageFailure(t, f.testMount, err, errInjected)
	}
}

// This test uses the fault injection built into InmemStorage, as OpenBao's own tests do.
func TestInmemStorageFailureDeniesLogin(t *testing.T) {
	s := new(logical.InmemStorage)
	f := newLoginFixture(t, s)
	m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	s.FailPut(true)
	if auth, err := f.login(m); err == nil || auth != nil {
		t.Errorf("login without writes: %v, %v", auth, err)
	}
	s.FailPut(false)
	m = f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	f.backend.cache.records.Purge()
	s.FailGet(true)
	if auth, err := f.login(m); err == nil || auth != nil {
		t.Errorf("login without reads: %v, %v", auth, err)
	}
}

// failingCommitStorage is a transactional storage whose commits fail while commitErr is set.
type failingCommitStorage struct {
	logical.TransactionalStorage
	commitErr error
}

type failingCommitTx struct {
	logical.Transaction
	commitErr error
}

func (f *failingCommitStorage) wrapTx(tx logical.Transaction, err error) (logical.Transaction, error) {
	return &failingCommitTx{Transaction: tx, commitErr: f.commitErr}, err
}

func (f *failingCommitStorage) BeginTx(ctx context.Context) (logical.Transaction, error) {
	return f.wrapTx(f.TransactionalStorage.BeginTx(ctx))
}

func (f *failingCommitStorage) BeginReadOnlyTx(ctx context.Context) (logical.Transaction, error) {
	return f.wrapTx(f.TransactionalStorage.BeginReadOnlyTx(ctx))
}

func (f *failingCommitTx) Commit(ctx context.Context) error {
	if f.commitErr != nil {
		return errors.Join(f.commitErr, f.Rollback(ctx))
	}
	return f.Transaction.Commit(ctx)
}

// No token may be issued before the commit succeeds. Over the plugin protocol, a transaction that
// failed to begin reports its error only at commit.
func TestCommitFailureDeniesLogin(t *testing.T) {
	backing, err := inmem.NewInmem(nil, nil)
	must.OK(t, err)
	s := &failingCommitStorage{TransactionalStorage: logical.NewLogicalStorage(backing).(logical.TransactionalStorage)}
	f := newLoginFixture(t, s)
	for _, boot := range []uint32{0, 1} { // restart counts for a first login and a later one
		before := f.snapshot()
		m := f.spireTPM.AnswerWith(t, f.mustChallenge(f.spireTPM, "keylime"), attest.LoginRequest{V: 1, Role: "keylime", Audience: testAudience},
			func(a *provertest.Attestation) { a.Restart = boot })
		s.commitErr = errors.New("missing storage implementation")
		auth, err := f.login(m)
		if auth != nil {
			t.Error("a token for a login whose commit fails")
		}
		wantStorageFailure(t, f.testMount, err, s.commitErr)
		s.commitErr = nil
		if !maps.Equal(before, f.snapshot()) {
			t.Error("a login whose commit failed was stored")
		}
		if boot == 0 {
			f.mustLogin(f.spireTPM, "keylime")
		}
	}
}

// A host that loses a race to write its pin record is rejected with the rule "state", which makes
// it start over.
func TestTransactionConflictBecomesStateRefusal(t *testing.T) {
	if err := conflictToRefusal(errInjected); !errors.Is(err, errInjected) {
		t.Errorf("%v", err)
	}
	var r *attest.Refusal
	if err := conflictToRefusal(errors.New("rpc: transaction commit failed")); !errors.As(err, &r) || r.Rule != attest.RuleState {
		t.Errorf("%v", err)
	}
}

// A host record and its index entries must change atomically.
func TestFailedHostWriteChangesNothing(t *testing.T) {
	backing, err := inmem.NewInmem(nil, nil)
	must.OK(t, err)
	s := &failingCommitStorage{TransactionalStorage: logical.NewLogicalStorage(backing).(logical.TransactionalStorage)}
	f := newLoginFixture(t, s)
	f.mustLogin(f.spireTPM, "keylime")
	before := f.snapshot()
	s.commitErr = errors.New("transaction commit failed")
	for _, request := range []struct {
		op   logical.Operation
		data map[string]any
	}{
		{logical.UpdateOperation, map[string]any{"tpm_ids": f.tpmID(f.otherTPM)}},
		{logical.DeleteOperation, nil},
	} {
		if _, err := f.request(request.op, "host/spire", request.data); !errors.Is(err, s.commitErr) {
			t.Errorf("%s: %v", request.op, err)
		}
		if !maps.Equal(before, f.snapshot()) {
			t.Errorf("%s changed something", request.op)
		}
	}
}

// A stored record that cannot be parsed must cause a regular refusal, which names a rule.
func TestCorruptRecordDeniesLogin(t *testing.T) {
	for _, key := range []string{"config", "role/keylime", "host/spire", "tpm/", "pin/", "ak/"} {
		for _, garbage := range []string{"{", `{"ak":"AAAA"}`, `{"ak":"` + strings.Repeat("A", 86) + `=="}`, `[]`} {
			t.Run(key+" "+garbage, func(t *testing.T) {
				f := newInmemLoginFixture(t)
				f.write("role/keylime", map[string]any{"always_activate": true})
				m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
				switch key {
				case "tpm/", "pin/":
					key += f.tpmID(f.spireTPM)
				case "ak/":
					key = akKey(f.spireTPM.AK)
				}
				must.OK(t, f.storage.Put(t.Context(), &logical.StorageEntry{Key: key, Value: []byte(garbage)}))
				f.dropCache()
				resp, err := f.request(logical.UpdateOperation, loginPath, requestData(t, m))
				if err == nil || resp != nil || !strings.HasPrefix(err.Error(), attest.RefusalPrefix) {
					t.Fatalf("got %v, %v", resp, err)
				}
			})
		}
	}
}

func TestChallengeFailsWithoutRandomness(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.backend.random = iotest.ErrReader(io.ErrUnexpectedEOF)
	_, err := f.challenge(f.spireTPM.Request("keylime"))
	wantRefusal(t, err, attest.RuleInternal)
	if _, err := newChallengeSealer(f.backend.random, "", nil); err == nil {
		t.Error("a key without randomness")
	}
}

func TestPanicBecomesInternalRefusal(t *testing.T) {
	f := newInmemLoginFixture(t)
	m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	resp, err := f.backend.HandleRequest(t.Context(), &logical.Request{
		Operation: logical.UpdateOperation, Path: loginPath, Data: requestData(t, m), Storage: nil,
	})
	wantRefusal(t, err, attest.RuleInternal)
	if resp != nil {
		t.Errorf("response %+v", resp)
	}
}

// On a standby, requests that need the active node must return ErrReadOnly. OpenBao recognizes the
// text of that error and forwards the request.
func TestStandbyForwardsToActiveNode(t *testing.T) {
	f := newInmemLoginFixture(t)
	m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	f.becomeStandby()
	for _, request := range []struct {
		op   logical.Operation
		path string
		data map[string]any
	}{
		{logical.UpdateOperation, challengePath, requestData(t, f.spireTPM.Request("keylime"))},
		{logical.UpdateOperation, challengePath, map[string]any{"v": "x"}},
		{logical.UpdateOperation, loginPath, requestData(t, m)},
		{logical.AliasLookaheadOperation, loginPath, requestData(t, m)},
		{logical.UpdateOperation, "config", nil},
		{logical.CreateOperation, "role/new", nil},
		{logical.UpdateOperation, "role/keylime", nil},
		{logical.DeleteOperation, "role/keylime", nil},
		{logical.CreateOperation, "host/new", nil},
		{logical.UpdateOperation, "host/spire", nil},
		{logical.DeleteOperation, "host/spire", nil},
		{logical.ReadOperation, "host/spire", nil}, // only the active node knows last_seen
	} {
		if _, err := f.request(request.op, request.path, request.data); !errors.Is(err, logical.ErrReadOnly) {
			t.Errorf("%s %s on a standby: %v", request.op, request.path, err)
		}
	}
	for _, path := range []string{"config", "role/keylime", "tombstone/" + f.tpmID(f.otherTPM), "baseline/none"} {
		f.mustRequest(logical.ReadOperation, path, nil)
	}
	f.mustRequest(logical.ListOperation, "host/", nil)
	f.mustRequest(logical.ResolveRoleOperation, loginPath, requestData(t, m))
}

// If the storage turns read-only during a login, the error must keep the text that makes OpenBao
// forward the request.
func TestReadOnlyStorageErrorTriggersForwarding(t *testing.T) {
	f := newInmemLoginFixture(t)
	m := f.spireTPM.Answer(t, f.mustChallenge(f.spireTPM, "keylime"), "keylime", testAudience)
	f.storage = readOnlyStorage{f.storage}
	if _, err := f.login(m); !logical.ShouldForward(err) {
		t.Errorf("got %v", err)
	}
}

type readOnlyStorage struct{ logical.Storage }

func (readOnlyStorage) Put(context.Context, *logical.StorageEntry) error { return logical.ErrReadOnly }

// Client input must be quoted and truncated before it is logged.
func TestQuoteDetail(t *testing.T) {
	for input, want := range map[string]string{
		"plain":                                `"plain"`,
		"\x1b[2J\u202e":                        `"\x1b[2J\u202e"`,
		strings.Repeat("a", 2*maxDetailLength): `"` + strings.Repeat("a", maxDetailLength) + `\u2026"`,
	} {
		if got := quoteDetail(input); got != want {
			t.Errorf("%q becomes %s", input, got)
		}
	}
}
