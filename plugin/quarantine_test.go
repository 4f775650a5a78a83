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

// From the answer to quarantine on there is no token, whatever is under way.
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
		underway := make(chan struct{})
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				for data := range bodies {
					wasQuarantined := quarantined.Load()
					_, err := f.request(logical.UpdateOperation, loginPath, data)
					if err == nil && accepted.Add(1) == 20 {
						close(underway)
					}
					if err == nil && wasQuarantined {
						lateLogins.Add(1)
					}
				}
			})
		}
		<-underway
		f.write("host/spire/quarantine", nil)
		quarantined.Store(true)
		wg.Wait()
		if lateLogins.Load() != 0 {
			t.Errorf("%d tokens after the quarantine", lateLogins.Load())
		}
		f.wantLoginRefused(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
	})
}

// gatedStorage is a storage in which a login that has read the host's record waits, for a
// moment at least, until an operator has heard the answer to a change.
type gatedStorage struct {
	logical.Storage
	key              string
	reading, changed chan struct{}
	overtaken        atomic.Bool
}

func (g *gatedStorage) Get(ctx context.Context, key string) (*logical.StorageEntry, error) {
	if key == g.key {
		close(g.reading)
		select {
		case <-g.changed:
			g.overtaken.Store(true)
		case <-time.After(200 * time.Millisecond):
		}
	}
	return g.Storage.Get(ctx, key)
}

// A login that is being decided keeps the quarantine waiting: when the operator
// hears the answer, no login that read the record before can still get in.
func TestQuarantineWaitsForInFlightLogin(t *testing.T) {
	f := newFleetFixture(t, new(logical.InmemStorage))
	tpm := f.newEnrolledTPM("spire")
	_, data := f.prepareLogin(tpm, loginAs(methodAllowList))
	f.backend.cache.invalidate(pinPrefix + tpmIDOf(t, tpm)) // read last, after the record
	storage := f.storage
	g := &gatedStorage{Storage: storage, key: pinPrefix + tpmIDOf(t, tpm), reading: make(chan struct{}), changed: make(chan struct{})}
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
	if g.overtaken.Load() {
		t.Error("the quarantine was answered while a login went on by the record before it")
	}
	f.wantLoginRefused(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
}
