// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"

	"github.com/openbao/openbao/sdk/v2/logical"
)

// Limits on the size, in bytes, and on the number of join documents.
const (
	maxJoinDocumentSize = 64 << 10
	maxJoinDocuments    = 16
)

// joinDocumentSet maps a hex SHA-256 to the join document with that hash.
type joinDocumentSet map[string][]byte

// loadJoinDocuments returns all join documents of the mount. They are cached as a single entry, so
// that even an unauthenticated request for a nonexistent document causes no storage read.
func (b *backend) loadJoinDocuments(ctx context.Context, s logical.Storage) (joinDocumentSet, error) {
	cached, version, ok := b.cache.lookup(joinDocumentPrefix)
	if ok {
		docs, _ := cached.(joinDocumentSet) // this cache key always holds a joinDocumentSet
		return docs, nil
	}
	names, err := s.ListPage(ctx, joinDocumentPrefix, "", maxJoinDocuments)
	if err != nil {
		return nil, err
	}
	docs := joinDocumentSet{}
	for _, name := range names {
		doc, err := loadJoinDocument(ctx, s, name)
		if err != nil {
			return nil, err
		}
		if doc != nil {
			docs[name] = doc
		}
	}
	b.cache.add(joinDocumentPrefix, docs, version)
	return docs, nil
}

// loadJoinDocument reads one document from storage. It returns nil if the document does not exist
// or its content does not match its hash.
func loadJoinDocument(ctx context.Context, s logical.Storage, name string) ([]byte, error) {
	entry, err := s.Get(ctx, joinDocumentPrefix+name)
	if err != nil || entry == nil || joinDocumentHash(entry.Value) != name {
		return nil, err
	}
	return entry.Value, nil
}

// saveJoinDocument stores a document byte for byte under its SHA-256.
func saveJoinDocument(ctx context.Context, s logical.Storage, doc []byte) error {
	name := joinDocumentHash(doc)
	stored, err := s.ListPage(ctx, joinDocumentPrefix, "", maxJoinDocuments)
	if err != nil {
		return err
	}
	existing, err := s.Get(ctx, joinDocumentPrefix+name)
	if err != nil || existing != nil {
		return err
	}
	if len(stored) >= maxJoinDocuments {
		return userErrorf("too many join documents: %d are stored. A new document needs the place of a document that no host or join command uses. To list them: bao list auth/tpm/%s",
			len(stored), joinDocumentPrefix)
	}
	return s.Put(ctx, &logical.StorageEntry{Key: joinDocumentPrefix + name, Value: doc})
}

func joinDocumentHash(doc []byte) string {
	sum := sha256.Sum256(doc)
	return hex.EncodeToString(sum[:])
}

// validateJoinDocument checks only that the document is a JSON object within the size limit.
// Validating the content is left to the omen CLI, whose version may differ from the plugin's.
func validateJoinDocument(doc []byte) error {
	var object map[string]json.RawMessage
	switch {
	case len(doc) > maxJoinDocumentSize:
		return userErrorf("document is too long: %d bytes, at most %d", len(doc), maxJoinDocumentSize)
	case json.Unmarshal(doc, &object) != nil || object == nil:
		return userError("document is not a JSON object. To read it from a file: document=@FILE")
	}
	return nil
}
