// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"bytes"
	"context"
	"encoding/binary"

	"github.com/google/go-tpm/tpm2"
)

// A cachedPrimary is a primary key that this connection made once, as a saved context: only the
// TPM can read it, and it takes no slot there. Loading it again takes milliseconds, making
// an RSA key up to two minutes.
type cachedPrimary struct {
	cacheKey []byte // see Primary.cacheKey
	key      Key
	context  tpm2.TPMSContext
}

// cacheKey tells what a primary key is made from.
func (p Primary) cacheKey() []byte {
	template := tpm2.Marshal(p.Template) // ours, no wire input
	return binary.BigEndian.AppendUint32(template, uint32(p.hierarchy()))
}

// cachePrimary saves the context of a loaded key. Without it the key is made once more.
func (t *TPM) cachePrimary(ctx context.Context, primary Primary, key Key) {
	if saved, err := (tpm2.ContextSave{SaveHandle: key.handle}).Execute(t.transport(ctx)); err == nil {
		t.primaryCache.Store(&cachedPrimary{cacheKey: primary.cacheKey(), key: key, context: saved.Context})
	}
}

// loadCachedPrimary loads the kept key, if it is this one. A reset of the TPM ends all contexts.
func (t *TPM) loadCachedPrimary(ctx context.Context, primary Primary) (Key, bool) {
	cached := t.primaryCache.Load()
	if cached == nil || !bytes.Equal(cached.cacheKey, primary.cacheKey()) {
		return Key{}, false
	}
	loaded, err := tpm2.ContextLoad{Context: cached.context}.Execute(t.transport(ctx))
	if err != nil {
		return Key{}, false
	}
	key := cached.key
	key.handle = loaded.LoadedHandle
	return key, true
}
