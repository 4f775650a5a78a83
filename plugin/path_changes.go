// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"sync"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"
)

const changesKey = "changes"

// changesRecord holds a value that differs after each change, as far as any reader can tell.
type changesRecord struct {
	Marker string `json:"marker"`
}

// A changeTracker saves the write of a new marker while no client has read the last one. An apply for
// thousands of hosts would otherwise write twice as often.
type changeTracker struct {
	mu       sync.Mutex
	isUnread bool
}

func (b *backend) pathChanges() *framework.Path {
	updateOp := newWriteOperation(b.writeChanges, "Record a change outside this mount.")
	updateOp.DisplayAttrs = &framework.DisplayAttributes{OperationVerb: "record", OperationSuffix: "change"}
	return &framework.Path{
		Pattern:      changesKey + "$",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "changes"},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readChanges, Summary: "Read the marker of the last change.", ForwardPerformanceStandby: true,
				Responses: okResponses(map[string]*framework.FieldSchema{
					"marker":         {Type: framework.TypeString, Description: "Differs from the last read if the fleet has changed since. Empty before the first change."},
					"has_fleet_file": {Type: framework.TypeBool, Description: "Whether a fleet file is stored."},
				}),
			},
			logical.UpdateOperation: updateOp,
		},
		HelpSynopsis:    "Find out whether the fleet needs a new backup.",
		HelpDescription: changesDescription,
	}
}

func (b *backend) readChanges(ctx context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	b.changes.mu.Lock()
	defer b.changes.mu.Unlock()
	b.changes.isUnread = false
	record, err := load[changesRecord](ctx, req.Storage, changesKey)
	if err != nil {
		return nil, err
	}
	file, err := load[fleetFileRecord](ctx, req.Storage, fleetFileKey)
	if err != nil {
		return nil, err
	}
	return &logical.Response{Data: map[string]any{"marker": cmp.Or(record, new(changesRecord)).Marker, "has_fleet_file": file != nil}}, nil
}

func (b *backend) writeChanges(ctx context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	return responseForWrite(b.storeChangeMarker(ctx, req.Storage))
}

func (b *backend) storeChangeMarker(ctx context.Context, s logical.Storage) error {
	b.changes.mu.Lock()
	defer b.changes.mu.Unlock()
	if b.changes.isUnread {
		return nil
	}
	err := b.transact(ctx, s, func(s logical.Storage) error { return save(ctx, s, changesKey, changesRecord{rand.Text()}) })
	b.changes.isUnread = err == nil
	return err
}

// noteChange follows a change that is stored. A failure only delays the backup until the night.
func (b *backend) noteChange(ctx context.Context, s logical.Storage) {
	if err := b.storeChangeMarker(context.WithoutCancel(ctx), s); err != nil {
		b.Logger().Warn("cannot record that the fleet needs a backup", "detail", quoteDetail(err.Error()))
	}
}

// isOperatorsChange reports whether a successful request has changed the fleet. It excludes what hosts write, the
// lock, and the paths whose handlers decide that themselves.
func isOperatorsChange(req *logical.Request) bool {
	writes := []logical.Operation{logical.CreateOperation, logical.UpdateOperation, logical.PatchOperation, logical.DeleteOperation}
	if !slices.Contains(writes, req.Operation) {
		return false
	}
	parts := strings.Split(req.Path, "/")
	switch parts[0] {
	case "host":
		return len(parts) < 3 || !slices.Contains([]string{"report", "packages"}, parts[2])
	case "config", "role", "inventory", "tombstone", "ticket", "pending", "approval", "baseline", "join-document":
		return true
	case "quarantine":
		return req.Operation == logical.DeleteOperation
	}
	return false
}

const changesDescription = `
The marker changes when an operator changes this mount, and when a host is quarantined. The
logins, reports and package lists of hosts do not change it. omen writes to this path after it
has changed anything else, such as a PKI role. The backup's job reads it every few minutes.
`
