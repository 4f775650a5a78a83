// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"bytes"
	"context"
	"encoding/binary"

	"github.com/google/go-tpm/tpm2"
)

// A cachedPrimary is the saved context of a primary key that this connection has created. Only the
// TPM can decrypt the context, and it occupies no TPM slot. Loading it takes milliseconds, whereas
// creating an RSA key can take two minutes.
type cachedPrimary struct {
	cacheKey []byte // template and hierarchy; see Primary.cacheKey
	key      Key
	context  tpm2.TPMSContext
}

// cacheKey returns the template and hierarchy, which together determine the primary key.
func (p Primary) cacheKey() []byte {
	template := tpm2.Marshal(p.Template) // safe to marshal: the template is trusted input
	return binary.BigEndian.AppendUint32(template, uint32(p.hierarchy()))
}

// cachePrimary saves the context of a loaded key with TPM2_ContextSave. Errors are ignored, because
// the key can be created again.
func (t *TPM) cachePrimary(ctx context.Context, primary Primary, key Key) {
	if response, err := (tpm2.ContextSave{SaveHandle: key.handle}).Execute(t.transport(ctx)); err == nil {
		t.primaryCache.Store(&cachedPrimary{cacheKey: primary.cacheKey(), key: key, context: response.Context})
	}
}

// IsCached reports whether this connection has created the key, and still holds its saved context.
func (t *TPM) IsCached(primary Primary) bool {
	return t.primaryCache.Load().matches(primary)
}

// matches reports whether c, which may be nil, is the key that primary describes.
func (c *cachedPrimary) matches(primary Primary) bool {
	return c != nil && bytes.Equal(c.cacheKey, primary.cacheKey())
}

// loadCachedPrimary loads the cached key if it matches primary, and reports whether it succeeded.
// Loading fails after a TPM Reset, which invalidates all saved contexts.
func (t *TPM) loadCachedPrimary(ctx context.Context, primary Primary) (Key, bool) {
	cached := t.primaryCache.Load()
	if !cached.matches(primary) {
		return Key{}, false
	}
	response, err := tpm2.ContextLoad{Context: cached.context}.Execute(t.transport(ctx))
	if err != nil {
		return Key{}, false
	}
	key := cached.key
	key.handle = response.LoadedHandle
	return key, true
}
