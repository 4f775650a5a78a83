// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"os"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/restoregap"
)

const restoresKey = "restores"

// restoresRecord lists the times that restores have undone, oldest first.
type restoresRecord struct {
	Gaps []restoregap.Gap `json:"gaps"`
}

func (b *backend) pathRestores() *framework.Path {
	return &framework.Path{
		Pattern:      restoresKey + "$",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationVerb: "record", OperationSuffix: "restore"},
		Fields: map[string]*framework.FieldSchema{
			"from": {Type: framework.TypeInt64, Required: true, Description: "Time of the backup, in Unix seconds."},
			"to":   {Type: framework.TypeInt64, Required: true, Description: "Time of its restore, in Unix seconds."},
		},
		Operations:      map[logical.Operation]framework.OperationHandler{logical.UpdateOperation: newWriteOperation(b.recordRestore, "Record a restore.")},
		HelpSynopsis:    "Record the time that a restore has undone.",
		HelpDescription: restoresDescription,
	}
}

func (b *backend) recordRestore(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	gap := restoregap.Gap{From: d.Get("from").(int64), To: d.Get("to").(int64)}
	if gap.From <= 0 || gap.To < gap.From || gap.To >= 1e10 {
		return responseForWrite(userError("from and to must be Unix seconds, and from must not be later than to"))
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	return responseForWrite(b.transact(ctx, req.Storage, func(s logical.Storage) error {
		gaps, err := loadRestoreGaps(ctx, s)
		if err != nil {
			return err
		}
		return save(ctx, s, restoresKey, restoresRecord{restoregap.Add(gaps, gap)})
	}))
}

func loadRestoreGaps(ctx context.Context, s logical.Storage) ([]restoregap.Gap, error) {
	record, err := load[restoresRecord](ctx, s, restoresKey)
	if err != nil || record == nil {
		return nil, err
	}
	return record.Gaps, nil
}

// restoreMetadata returns the value for [restoregap.Metadata]. Unlike [get], it also caches that no record
// exists, because every login needs it.
func (b *backend) restoreMetadata(ctx context.Context, s logical.Storage) (string, error) {
	cached, version, isCached := b.cache.lookup(restoresKey)
	if isCached {
		return cached.(string), nil
	}
	gaps, err := loadRestoreGaps(ctx, s)
	if err != nil {
		return "", err
	}
	pending, _ := os.ReadFile(b.pendingRestoreFile) // exists only during a restore
	for _, gap := range restoregap.Parse(string(pending)) {
		gaps = restoregap.Add(gaps, gap)
	}
	text := restoregap.Format(gaps...)
	b.cache.add(restoresKey, text, version)
	return text, nil
}

const restoresDescription = `
omen-setup restore writes to this path. Each later token has the last twelve such times in its
metadata. A host keeps a secret that was stored during one of them, although OpenBao no longer
has it.
`
