// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/util/termsafe"
)

const (
	fleetFileKey = "fleet-file"
	// fleetFilePartPrefix comes before the file's SHA-256 and the number of a part.
	fleetFilePartPrefix = "fleet-file-part/"

	maxFleetFileSize  = 4 << 20
	fleetFilePartSize = 512 << 10 // a Raft entry holds 1 MiB
)

// fleetFileRecord names the parts of the stored file. It is written after them, so every snapshot has a whole file.
type fleetFileRecord struct {
	SHA256 string    `json:"sha256"`
	Parts  int       `json:"parts"`
	By     string    `json:"by"`
	At     time.Time `json:"at"`
}

func (r *fleetFileRecord) partKey(i int) string {
	return fmt.Sprintf("%s%s-%d", fleetFilePartPrefix, r.SHA256, i)
}

func (b *backend) pathFleetFile() *framework.Path {
	content := &framework.FieldSchema{Type: framework.TypeString, Required: true, Description: "The file, base64. It has at most 4 MiB.", DisplayAttrs: &framework.DisplayAttributes{Sensitive: true}}
	return &framework.Path{
		Pattern:      fleetFileKey + "$",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "fleet-file"},
		Fields:       map[string]*framework.FieldSchema{"content": content},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readFleetFile, Summary: "Read the fleet file of the last apply.", ForwardPerformanceStandby: true,
				Responses: okResponses(map[string]*framework.FieldSchema{
					"content": content,
					"by":      {Type: framework.TypeString, Description: "Display name of the token that has stored the file."},
					"at":      {Type: framework.TypeString, Description: "When the file was stored, in RFC 3339 format."},
				}),
			},
			logical.UpdateOperation: newWriteOperation(b.writeFleetFile, "Store the fleet file."),
		},
		HelpSynopsis:    "Store the fleet file, so that every snapshot has it.",
		HelpDescription: fleetFileDescription,
	}
}

func (b *backend) readFleetFile(ctx context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	b.fleetFileMu.Lock()
	defer b.fleetFileMu.Unlock()
	record, err := load[fleetFileRecord](ctx, req.Storage, fleetFileKey)
	if err != nil || record == nil {
		return nil, err
	}
	var content []byte
	for i := range record.Parts {
		entry, err := req.Storage.Get(ctx, record.partKey(i))
		if err != nil {
			return nil, err
		}
		if entry == nil {
			return nil, fmt.Errorf("part %d of the fleet file is missing", i)
		}
		content = append(content, entry.Value...)
	}
	return &logical.Response{Data: map[string]any{"content": base64.StdEncoding.EncodeToString(content), "by": record.By, "at": formatTime(record.At)}}, nil
}

func (b *backend) writeFleetFile(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	content, err := base64.StdEncoding.DecodeString(d.Get("content").(string))
	if err != nil || len(content) == 0 || len(content) > maxFleetFileSize {
		return responseForWrite(userError("content must be the base64 of a file with at most 4 MiB"))
	}
	parts := slices.Collect(slices.Chunk(content, fleetFilePartSize))
	record := &fleetFileRecord{
		SHA256: fmt.Sprintf("%x", sha256.Sum256(content)), Parts: len(parts),
		By: termsafe.ShortLine(req.DisplayName, maxAuthorLength), At: b.wallClock().UTC().Truncate(time.Second),
	}
	b.fleetFileMu.Lock()
	defer b.fleetFileMu.Unlock()
	stored, err := load[fleetFileRecord](ctx, req.Storage, fleetFileKey)
	if err != nil {
		return nil, err
	}
	isNew := stored == nil || stored.SHA256 != record.SHA256
	if isNew {
		if err := b.saveFleetFileParts(ctx, req.Storage, record, parts); err != nil {
			return nil, err
		}
	}
	if err := b.transact(ctx, req.Storage, func(s logical.Storage) error { return save(ctx, s, fleetFileKey, record) }); err != nil {
		return nil, err
	}
	if isNew {
		b.noteChange(ctx, req.Storage)
	}
	return responseForWrite(b.deleteOtherFleetFileParts(ctx, req.Storage, record))
}

// saveFleetFileParts gives each part its own transaction, because a transaction is one Raft entry.
func (b *backend) saveFleetFileParts(ctx context.Context, s logical.Storage, record *fleetFileRecord, parts [][]byte) error {
	for i, part := range parts {
		put := func(s logical.Storage) error {
			return s.Put(ctx, &logical.StorageEntry{Key: record.partKey(i), Value: part})
		}
		if err := b.transact(ctx, s, put); err != nil {
			return err
		}
	}
	return nil
}

// deleteOtherFleetFileParts also deletes what an interrupted write has left.
func (b *backend) deleteOtherFleetFileParts(ctx context.Context, s logical.Storage, record *fleetFileRecord) error {
	names, err := s.List(ctx, fleetFilePartPrefix)
	if err != nil {
		return err
	}
	for _, name := range names {
		if strings.HasPrefix(name, record.SHA256) {
			continue
		}
		if err := b.transact(ctx, s, func(s logical.Storage) error { return s.Delete(ctx, fleetFilePartPrefix+name) }); err != nil {
			return err
		}
	}
	return nil
}

const fleetFileDescription = `
omen apply stores its file here, and omen-setup restore brings it back. The server does not
parse the file. Its commands may hold passwords, so let only operators read this path.
`
