// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// tombstone keeps out a TPM that a host gave up, or an endorsement key that a
// record named by its certificate, so that a board in quarantine does not come back
// by being deleted and enrolled again. Only an operator lifts it.
type tombstone struct {
	Host   string    `json:"host"`   // empty: it was denied and never a host
	Reason string    `json:"reason"` // deleted, replaced or denied
	At     time.Time `json:"at"`
	// AKName is the AK that was pinned, or proven while it waited; hex. It keeps its
	// place in the index: no other TPM ID logs in by it. That does not identify a
	// board: a TPM makes as many AKs as somebody asks it for.
	AKName string `json:"ak_name,omitempty"`
}

// describe says in words why the TPM is kept out.
func (t *tombstone) describe() string {
	if t.Host == "" {
		return t.Reason
	}
	return fmt.Sprintf("given up by host %s: %s", t.Host, t.Reason)
}

// tombstoneName is the tombstone of a place in an index, as an operator names it:
// sha256-…, which is the TPM ID, certificate-… or serial-….
func tombstoneName(indexKey string) string {
	if id, ok := strings.CutPrefix(indexKey, tpmPrefix); ok {
		return id
	}
	return strings.Replace(indexKey, "/", "-", 1)
}

// findTombstone is the tombstone of the first of these places that has one, and its name.
func findTombstone(ctx context.Context, rd recordReader, indexKeys ...string) (*tombstone, string, error) {
	for _, indexKey := range indexKeys {
		name := tombstoneName(indexKey)
		t, err := get[tombstone](ctx, rd, tombstonePrefix+name)
		if err != nil || t != nil {
			return t, name, err
		}
	}
	return nil, "", nil
}

// createTombstone puts a tombstone where a host had a place in an index.
func (b *backend) createTombstone(ctx context.Context, tx *hostTx, indexKey, host, reason string) error {
	t := tombstone{Host: host, Reason: reason, At: b.wallClock().UTC().Truncate(time.Second)}
	if id, ok := strings.CutPrefix(indexKey, tpmPrefix); ok {
		p, err := load[pin](ctx, tx, pinPrefix+id)
		if err != nil {
			return err
		}
		ak, err := pinnedAK(p)
		if err != nil {
			return err
		}
		if ak != nil {
			t.AKName = hex.EncodeToString(ak.Name())
		}
		if err := tx.Delete(ctx, pinPrefix+id); err != nil {
			return err
		}
		tx.resetLastSeen = append(tx.resetLastSeen, attest.TPMID(id))
	}
	return save(ctx, tx, tombstonePrefix+tombstoneName(indexKey), t)
}

// tombstoneDenied buries a TPM that waited, with the AK that it proved unless that has become
// another TPM's meanwhile.
func (b *backend) tombstoneDenied(ctx context.Context, tx *hostTx, id attest.TPMID, akName string) error {
	t := tombstone{Reason: "denied", At: b.wallClock().UTC().Truncate(time.Second)}
	if akName != "" {
		owner, err := load[tpmRef](ctx, tx, akPrefix+akName)
		if err != nil {
			return err
		}
		if owner == nil {
			t.AKName = akName
			if err := save(ctx, tx, akPrefix+akName, tpmRef{TPMID: id}); err != nil {
				return err
			}
		}
	}
	tx.resetLastSeen = append(tx.resetLastSeen, id)
	return save(ctx, tx, tombstonePrefix+string(id), t)
}

// removeTombstone takes a tombstone away: what it kept out may be enrolled again.
func removeTombstone(ctx context.Context, s logical.Storage, name string) error {
	t, err := load[tombstone](ctx, s, tombstonePrefix+name)
	if err != nil || t == nil {
		return err
	}
	if t.AKName != "" {
		if err := s.Delete(ctx, akPrefix+t.AKName); err != nil {
			return err
		}
	}
	return s.Delete(ctx, tombstonePrefix+name)
}
