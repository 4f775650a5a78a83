// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// Once a quarantine request has returned, no new login may get a token, even with a challenge that
// was issued earlier.
func TestQuarantineTakesEffectImmediately(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		bodies := make(chan map[string]any, 100)
		for range cap(bodies) {
			_, data := f.prepareLogin(tpm, loginAs(methodAllowList))
			bodies <- data
		}
		close(bodies)
		var quarantined atomic.Bool
		var accepted, lateLogins atomic.Int32
		loginsStarted := make(chan struct{})
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				for data := range bodies {
					wasQuarantined := quarantined.Load()
					_, err := f.request(logical.UpdateOperation, loginPath, data)
					if err == nil && accepted.Add(1) == 20 {
						close(loginsStarted)
					}
					if err == nil && wasQuarantined {
						lateLogins.Add(1)
					}
				}
			})
		}
		<-loginsStarted
		f.write("host/spire/quarantine", nil)
		quarantined.Store(true)
		wg.Wait()
		if lateLogins.Load() != 0 {
			t.Errorf("%d tokens after the quarantine", lateLogins.Load())
		}
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
	})
}

// readBlockingStorage blocks the read of one storage key until the test closes the changed channel,
// or for at most 200 ms. It sets releasedByTest if the channel was closed before the timeout.
type readBlockingStorage struct {
	logical.Storage
	key              string
	reading, changed chan struct{}
	releasedByTest   atomic.Bool
}

func (s *readBlockingStorage) Get(ctx context.Context, key string) (*logical.StorageEntry, error) {
	if key == s.key {
		close(s.reading)
		select {
		case <-s.changed:
			s.releasedByTest.Store(true)
		case <-time.After(200 * time.Millisecond):
		}
	}
	return s.Storage.Get(ctx, key)
}

// The quarantine request must wait for a login that is being decided. Otherwise that login could
// succeed, based on the old record, after the operator has seen the response.
func TestQuarantineWaitsForInFlightLogin(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	tpm := f.newEnrolledTPM("spire")
	_, data := f.prepareLogin(tpm, loginAs(methodAllowList))
	// Evict the pin record, so that the login reads it from storage after it has read the host
	// record.
	f.backend.cache.invalidate(pinPrefix + tpmIDOf(t, tpm))
	storage := f.storage
	g := &readBlockingStorage{Storage: storage, key: pinPrefix + tpmIDOf(t, tpm), reading: make(chan struct{}), changed: make(chan struct{})}
	var wg sync.WaitGroup
	wg.Go(func() {
		_, err := f.backend.HandleRequest(context.Background(), &logical.Request{
			Operation: logical.UpdateOperation, Path: loginPath, Data: data, Storage: g,
			Connection: &logical.Connection{RemoteAddr: "192.0.2.7"},
		})
		if err != nil {
			t.Errorf("refused: %v", err)
		}
	})
	<-g.reading
	f.write("host/spire/quarantine", nil)
	close(g.changed)
	wg.Wait()
	if g.releasedByTest.Load() {
		t.Error("the quarantine returned while a login was still using the old record")
	}
	f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
}
