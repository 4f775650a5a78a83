// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"
)

func (b *backend) pathHostRename() *framework.Path {
	return &framework.Path{
		Pattern: hostPrefix + framework.GenericNameRegex("name") + "/rename",
		DisplayAttrs: &framework.DisplayAttributes{
			OperationPrefix: operationPrefix, OperationVerb: "rename", OperationSuffix: "host",
		},
		Fields: map[string]*framework.FieldSchema{
			"name": {Type: framework.TypeString, Description: "Name of the host."},
			"to":   {Type: framework.TypeString, Required: true, Description: "New name of the host. It must not be in use."},
		},
		Operations:      map[logical.Operation]framework.OperationHandler{logical.UpdateOperation: newWriteOperation(b.renameHost, "Rename a host.")},
		HelpSynopsis:    renameSynopsis,
		HelpDescription: renameDescription,
	}
}

func (b *backend) renameHost(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	from := d.Get("name").(string)
	to := d.Get("to").(string)
	if err := validateHostName(to); err != nil {
		return responseForWrite(err)
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.editHosts(ctx, req.Storage, func(tx *hostTx) error {
		h, err := load[host](ctx, tx, hostPrefix+from)
		if err != nil {
			return err
		}
		existing, err := tx.Get(ctx, hostPrefix+to)
		switch {
		case err != nil:
			return err
		case h == nil:
			return userError("host does not exist")
		case existing != nil:
			return userErrorf("host %s already exists", to)
		}
		if err := tx.Delete(ctx, keylimeUnenrolledPrefix+to); err != nil { // meant for a machine that never enrolled
			return err
		}
		// Some storage has no transactions, so the new name gets the login key before the TPM.
		if err := copyLoginKey(ctx, tx, from, to); err != nil {
			return err
		}
		if err := b.putHostUnchecked(ctx, tx, to, nil, h, ""); err != nil {
			return err
		}
		return moveHostRecords(ctx, tx, from, to)
	}))
}

// copyLoginKey also deletes a key that was recorded under the new name for a machine that never enrolled.
func copyLoginKey(ctx context.Context, s logical.Storage, from, to string) error {
	record, err := load[loginKeyRecord](ctx, s, loginKeyPrefix+from)
	if err != nil {
		return err
	}
	if record == nil {
		return s.Delete(ctx, loginKeyPrefix+to)
	}
	return save(ctx, s, loginKeyPrefix+to, record)
}

// moveHostRecords moves the report, the verdicts, the package list and the Keylime record of a host to its
// new name, and deletes its old records.
func moveHostRecords(ctx context.Context, s logical.Storage, from, to string) error {
	roles, err := s.ListPage(ctx, verdictPrefix+from+"/", "", -1)
	if err != nil {
		return err
	}
	for _, role := range roles {
		if err := moveEntry(ctx, s, verdictPrefix+from+"/"+role, verdictPrefix+to+"/"+role); err != nil {
			return err
		}
	}
	for _, prefix := range []string{reportPrefix, keylimePackagesPrefix, keylimeHostPrefix} {
		if err := moveEntry(ctx, s, prefix+from, prefix+to); err != nil {
			return err
		}
	}
	if err := s.Delete(ctx, hostPrefix+from); err != nil {
		return err
	}
	return s.Delete(ctx, loginKeyPrefix+from)
}

func moveEntry(ctx context.Context, s logical.Storage, from, to string) error {
	entry, err := s.Get(ctx, from)
	if err != nil || entry == nil {
		return err
	}
	if err := s.Put(ctx, &logical.StorageEntry{Key: to, Value: entry.Value}); err != nil {
		return err
	}
	return s.Delete(ctx, from)
}

const (
	renameSynopsis    = "Rename a host."
	renameDescription = `
The host keeps its TPM, attestation key, login key, roles, state, verdicts and report. No tombstone is
created. From its next login, it has the new name and the policy omen-host-<new name>.

This request does not rename the host's policy or PKI roles. To rename all three, set the key
"was" for the host in the fleet file, and run "omen apply".
`
)
