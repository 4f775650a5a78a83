// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify/provertest"
	"funlab.casa/omen/internal/testutil/must"
)

// lateCommitStorage applies a commit even if the caller's context is canceled first, as OpenBao's
// storage does.
type lateCommitStorage struct {
	logical.TransactionalStorage
	release       chan struct{} // commits block until this is closed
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
	s.release, s.commitStarted = make(chan struct{}), make(chan struct{})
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
	f.mustLogin(f.spireTPM, "keylime") // the quarantine has been neither applied nor confirmed
	close(s.release)
	for deadline := time.Now().Add(time.Minute); ; {
		h, err := load[host](t.Context(), s, hostPrefix+"spire")
		must.OK(t, err)
		if h.State == hostQuarantined {
			break
		}
		if time.Now().After(deadline) {
			t.Fatal("the write never landed")
		}
	}
	f.wantLoginRejected(f.spireTPM, "keylime", attest.RuleHostDisabled)
}

// loginWithCounters answers a challenge with the given TPM clock and reset count.
func (f *loginFixture) loginWithCounters(c attest.Challenge, clock uint64, reset uint32) error {
	f.t.Helper()
	m := attest.LoginRequest{V: 1, Role: "keylime", Audience: testAudience}
	_, err := f.login(f.spireTPM.AnswerWith(f.t, c, m, func(a *provertest.Attestation) { a.Clock, a.Reset = clock, reset }))
	return err
}

// A clone could always request its next challenge before finishing the previous login, so that all
// of its logins overlap. Its lower clock must be tolerated only once.
func TestOverlapExcusesOlderClockOnlyOnce(t *testing.T) {
	f := newInmemLoginFixture(t)
	advanceClock := func() { f.clock.Add(int64(time.Second)) }
	early := f.mustChallenge(f.spireTPM, "keylime")
	advanceClock()
	must.OK(t, f.loginWithCounters(f.mustChallenge(f.spireTPM, "keylime"), 100_000, 3))
	advanceClock()
	next := f.mustChallenge(f.spireTPM, "keylime")
	advanceClock()
	must.OK(t, f.loginWithCounters(early, 1_000, 3))
	wantRefusal(t, f.loginWithCounters(next, 2_000, 3), attest.RuleClone)
}

func TestRebootDuringLoginIsNotTreatedAsClone(t *testing.T) {
	f := newInmemLoginFixture(t)
	must.OK(t, f.loginWithCounters(f.mustChallenge(f.spireTPM, "keylime"), 1_000, 3))
	f.clock.Add(int64(time.Second))
	old := f.mustChallenge(f.spireTPM, "keylime")
	f.clock.Add(int64(time.Second))
	must.OK(t, f.loginWithCounters(f.mustChallenge(f.spireTPM, "keylime"), 2_000, 4))
	wantRefusal(t, f.loginWithCounters(old, 1_500, 3), attest.RuleState)
	wantRefusal(t, f.loginWithCounters(f.mustChallenge(f.spireTPM, "keylime"), 1_600, 3), attest.RuleClone)
}

// Removing a vendor's root must also invalidate the challenges that were issued before.
func TestConfigChangeInvalidatesOpenChallenges(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.mustLogin(f.spireTPM, "keylime")
	c := f.mustChallenge(f.spireTPM, "keylime")
	f.write("config", map[string]any{"virtual_roots": ""})
	_, err := f.login(f.spireTPM.Answer(t, c, "keylime", testAudience))
	wantRefusal(t, err, attest.RuleState)
}

// A transaction that panics, times out or fails must return an error to every waiter, without
// crashing the process.
func TestBatchWriterReportsFailureToAllWaiters(t *testing.T) {
	timeoutErr := errors.Join(context.DeadlineExceeded, errInjected)
	for name, tc := range map[string]struct {
		fail      func() error
		wantCalls int
	}{
		"panic":    {func() error { panic("disk on fire") }, 3}, // one batch, then one retry per request
		"timeout":  {func() error { return timeoutErr }, 1},     // a timeout is not retried
		"storage":  {func() error { return errInjected }, 3},
		"conflict": {func() error { return errors.New("transaction commit failed") }, 3},
	} {
		t.Run(name, func(t *testing.T) {
			wantCalls := 0
			w := &batchWriter{transact: func(context.Context, logical.Storage, func(logical.Storage) error) error {
				wantCalls++
				return tc.fail()
			}}
			requests := []*writeRequest{{done: make(chan error, 1)}, {done: make(chan error, 1)}}
			w.queue, w.running = requests, true
			w.run()
			for _, req := range requests {
				if err := <-req.done; err == nil || strings.Contains(err.Error(), "nil pointer") {
					t.Errorf("waiting login hears %v", err)
				}
			}
			if wantCalls != tc.wantCalls {
				t.Errorf("%d writes, want %d", wantCalls, tc.wantCalls)
			}
		})
	}
}
