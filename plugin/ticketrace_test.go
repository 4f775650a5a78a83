// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"errors"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"
	"github.com/openbao/openbao/sdk/v2/physical/inmem"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestTicketIsSingleUseUnderConcurrency(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		for range 5 {
			secret := f.issueAnyTPMTicket("spire")
			var bodies []map[string]any
			for range 6 {
				_, data := f.prepareLogin(f.newTPM(), loginWithTicket(secret))
				bodies = append(bodies, data)
			}
			if accepted := f.loginConcurrently(bodies); accepted != 1 {
				t.Fatalf("%d of 6 logins succeeded", accepted)
			}
			if ids := f.read("host/spire")["tpm_ids"].([]attest.TPMID); string(ids[0]) != f.ticketRecord(secret)["spent_by"] {
				t.Errorf("host has %v, ticket is %v", ids, f.ticketRecord(secret))
			}
			f.mustRequest(logical.DeleteOperation, "host/spire", nil)
		}
	})
}

func TestConcurrentTicketsCreateOneHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		var bodies []map[string]any
		for range 6 {
			_, data := f.prepareLogin(f.newTPM(), loginWithTicket(f.issueAnyTPMTicket("spire")))
			bodies = append(bodies, data)
		}
		if accepted := f.loginConcurrently(bodies); accepted != 1 {
			t.Fatalf("%d of 6 logins succeeded", accepted)
		}
	})
}

// The ticket, the host record, the indexes and the pin must change in one transaction.
func TestEnrolmentByTicketIsAtomic(t *testing.T) {
	backing, err := inmem.NewInmem(nil, nil)
	must.OK(t, err)
	s := &failingCommitStorage{TransactionalStorage: logical.NewLogicalStorage(backing).(logical.TransactionalStorage)}
	f := newFleetFixture(t, s)
	tpm, secret := f.newTPM(), f.issueAnyTPMTicket("spire")
	before := f.snapshot()
	for _, commitErr := range []error{errors.New("missing storage implementation"), errors.New("transaction commit failed")} {
		s.commitErr = commitErr
		_, data := f.prepareLogin(tpm, loginWithTicket(secret))
		resp, err := f.request(logical.UpdateOperation, loginPath, data)
		if err == nil || resp != nil {
			t.Fatalf("commit failed with %v: %v, %v", commitErr, resp, err)
		}
		s.commitErr = nil
		f.wantStorageUnchanged(before)
		if resp := f.mustRequest(logical.ReadOperation, "host/spire", nil); resp != nil {
			t.Errorf("host is %v", resp.Data)
		}
	}
	// Fail each write in turn. There are five: ticket, TPM index, host record, pin record and AK
	// index.
	for n := 1; n <= 6; n++ {
		backing, err := inmem.NewInmem(nil, nil)
		must.OK(t, err)
		s := &failingPutStorage{TransactionalStorage: logical.NewLogicalStorage(backing).(logical.TransactionalStorage)}
		f := newFleetFixture(t, s)
		tpm, secret := f.newTPM(), f.issueAnyTPMTicket("spire")
		before := f.snapshot()
		_, data := f.prepareLogin(tpm, loginWithTicket(secret))
		s.puts = n
		_, err = f.request(logical.UpdateOperation, loginPath, data)
		if n == 6 {
			must.OK(t, err)
			break
		}
		if err == nil {
			t.Fatalf("write %d failed, and there is a token", n)
		}
		s.puts = 0
		f.wantStorageUnchanged(before)
		f.mustLogin(tpm, loginWithTicket(secret))
	}
	f.mustLogin(tpm, loginWithTicket(secret))
}

// failingPutStorage is a transactional storage in which the n-th Put fails.
type failingPutStorage struct {
	logical.TransactionalStorage
	puts int
}

type failingPutTx struct {
	logical.Transaction
	puts *int
}

func (s *failingPutStorage) BeginTx(ctx context.Context) (logical.Transaction, error) {
	tx, err := s.TransactionalStorage.BeginTx(ctx)
	return &failingPutTx{tx, &s.puts}, err
}

func (f *failingPutTx) Put(ctx context.Context, entry *logical.StorageEntry) error {
	if err := failAfterCountdown(f.puts); err != nil {
		return err
	}
	return f.Transaction.Put(ctx, entry)
}
