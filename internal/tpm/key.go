// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/google/go-tpm/tpm2"
)

// A Primary describes a primary key: how it is made, where it may lie already,
// and how it is recognised.
type Primary struct {
	// Hierarchy is TPM_RH_ENDORSEMENT, which is also what 0 means, or TPM_RH_OWNER.
	Hierarchy tpm2.TPMHandle
	// Template makes the key; the same TPM makes the same key each time.
	Template tpm2.TPMTPublic
	// Handle is where the key may be persistent; 0 is nowhere.
	Handle tpm2.TPMHandle
	// Accept judges a public area (TPMT_PUBLIC) that was found at Handle or
	// made from Template. It returns an error for another key.
	Accept func(public []byte) error
	// Keep says that the key takes long to make: it is made once in a connection.
	Keep bool
}

// A Key is a key that can be used inside the block it was given to.
type Key struct {
	handle      tpm2.TPMHandle
	name        tpm2.TPM2BName
	public      tpm2.TPMTPublic
	publicBytes []byte
}

// Public is the key's TPMT_PUBLIC (TPM 2.0 part 2, section 12.2.4).
func (k Key) Public() []byte { return bytes.Clone(k.publicBytes) }

// Persistent says whether the key outlives the block.
func (k Key) Persistent() bool { return k.handle>>24 == tpm2.TPMHandle(tpm2.TPMHTPersistent) }

// KnownKey is a key that a record says is persistent at handle with this
// public area. Making it costs no command; if the record is wrong, what is
// signed with it does not verify.
func KnownKey(handle tpm2.TPMHandle, public []byte) (Key, error) {
	key := Key{handle: handle}
	if !key.Persistent() {
		return Key{}, fmt.Errorf("known key: handle 0x%08x is not persistent", uint32(handle))
	}
	return key.withPublic(tpm2.BytesAs2B[tpm2.TPMTPublic](public))
}

// withPublic fills in a public area and the Name that follows from it; no name
// is taken from outside.
func (k Key) withPublic(public tpm2.TPM2BPublic) (Key, error) {
	contents, err := public.Contents()
	if err != nil {
		return Key{}, fmt.Errorf("read public area: %w", err)
	}
	hash, err := contents.NameAlg.Hash()
	if err != nil {
		return Key{}, fmt.Errorf("read public area: %w", err)
	}
	k.public, k.publicBytes = *contents, public.Bytes()
	digest := hash.New()
	digest.Write(k.publicBytes)
	k.name = tpm2.TPM2BName{Buffer: digest.Sum([]byte{byte(contents.NameAlg >> 8), byte(contents.NameAlg)})}
	return k, nil
}

// primaryQualifiedName is the Name a primary has when it is chained to its hierarchy.
func (k Key) primaryQualifiedName(hierarchy tpm2.TPMHandle) []byte {
	return k.qualifiedNameUnder(tpm2.HandleName(hierarchy).Buffer)
}

// qualifiedNameUnder is the Qualified Name of a key below one with this Qualified Name (TPM 2.0
// part 1, section 26.5).
func (k Key) qualifiedNameUnder(parentQualifiedName []byte) []byte {
	hash, err := k.public.NameAlg.Hash()
	if err != nil {
		return nil
	}
	digest := hash.New()
	digest.Write(parentQualifiedName)
	digest.Write(k.name.Buffer)
	return digest.Sum(k.name.Buffer[:2:2])
}

// WithPrimary runs fn with the key: the persistent one, if the handle holds
// exactly it, else one that is made now and flushed when fn returns.
func (t *TPM) WithPrimary(ctx context.Context, primary Primary, fn func(Key) error) error {
	key, found, err := t.findPersistent(ctx, primary)
	if err != nil {
		return err
	}
	if found {
		return fn(key)
	}
	return t.withTransientPrimary(ctx, primary, fn)
}

// findPersistent looks whether the handle holds the key. A foreign key there is not an
// error, and is left alone.
func (t *TPM) findPersistent(ctx context.Context, primary Primary) (Key, bool, error) {
	if primary.Handle == 0 {
		return Key{}, false, nil
	}
	response, err := tpm2.ReadPublic{ObjectHandle: primary.Handle}.Execute(t.transport(ctx))
	if errors.Is(err, tpm2.TPMRCHandle) {
		return Key{}, false, nil
	}
	if err != nil {
		return Key{}, false, fmt.Errorf("read persistent handle 0x%08x: %w", uint32(primary.Handle), wrapSlotError(err))
	}
	key, err := Key{handle: primary.Handle}.withPublic(response.OutPublic)
	if err != nil || primary.Accept(key.publicBytes) != nil {
		return Key{}, false, nil //nolint:nilerr // a key of another shape is simply not ours
	}
	return key, bytes.Equal(response.QualifiedName.Buffer, key.primaryQualifiedName(primary.hierarchy())), nil
}

func (t *TPM) withTransientPrimary(ctx context.Context, primary Primary, fn func(Key) error) (err error) {
	key, ok := t.loadCachedPrimary(ctx, primary)
	if !ok {
		if key, err = t.createPrimary(ctx, primary); err != nil {
			return err
		}
	}
	defer func() { err = t.flushAfter(ctx, key.handle, err) }()
	if err := primary.Accept(key.publicBytes); err != nil {
		return fmt.Errorf("create primary key: %w", err)
	}
	return fn(key)
}

// createPrimary has the TPM make the key, and leaves it loaded.
func (t *TPM) createPrimary(ctx context.Context, primary Primary) (Key, error) {
	response, err := tpm2.CreatePrimary{
		PrimaryHandle: t.hierarchyAuth(primary.hierarchy()),
		InPublic:      tpm2.New2B(primary.Template),
	}.Execute(t.transport(ctx))
	if err != nil && primary.Template.Type == tpm2.TPMAlgECC && isUnsupportedKeyType(err) {
		return Key{}, fmt.Errorf("create primary key: the TPM does not support this elliptic curve: %w", err)
	}
	if err != nil {
		return Key{}, fmt.Errorf("create primary key: %w", wrapHierarchyError(primary.hierarchy(), err))
	}
	key, err := Key{handle: response.ObjectHandle}.withPublic(response.OutPublic)
	if err != nil {
		return Key{}, t.flushAfter(ctx, response.ObjectHandle, err)
	}
	if primary.Keep {
		t.cachePrimary(ctx, primary, key)
	}
	return key, nil
}

// isUnsupportedKeyType says whether a TPM refused a template of ours because it has no such keys.
func isUnsupportedKeyType(err error) bool {
	return errors.Is(err, tpm2.TPMRCType) || errors.Is(err, tpm2.TPMRCCurve) || errors.Is(err, tpm2.TPMRCAsymmetric)
}

// Persist keeps a copy of key at handle, with the owner's authorisation. What
// lies there already is never removed: the TPM refuses with TPM_RC_NV_DEFINED.
func (t *TPM) Persist(ctx context.Context, key Key, handle tpm2.TPMHandle) error {
	_, err := tpm2.EvictControl{
		Auth:             t.hierarchyAuth(tpm2.TPMRHOwner),
		ObjectHandle:     &tpm2.NamedHandle{Handle: key.handle, Name: key.name},
		PersistentHandle: handle,
	}.Execute(t.transport(ctx))
	if err != nil {
		return fmt.Errorf("persist key at 0x%08x: %w", uint32(handle), wrapHierarchyError(tpm2.TPMRHOwner, err))
	}
	return nil
}

func (p Primary) hierarchy() tpm2.TPMHandle {
	if p.Hierarchy == 0 {
		return tpm2.TPMRHEndorsement
	}
	return p.Hierarchy
}

func (t *TPM) endorsementAuth() tpm2.AuthHandle { return t.hierarchyAuth(tpm2.TPMRHEndorsement) }

func (t *TPM) hierarchyAuth(hierarchy tpm2.TPMHandle) tpm2.AuthHandle {
	auth := t.config.EndorsementAuth
	if hierarchy == tpm2.TPMRHOwner {
		auth = t.config.OwnerAuth
	}
	return tpm2.AuthHandle{Handle: hierarchy, Auth: auth.session()}
}

func (t *TPM) flush(ctx context.Context, handle tpm2.TPMHandle) error {
	if _, err := (tpm2.FlushContext{FlushHandle: handle}).Execute(t.cleanupTransport(ctx)); err != nil {
		return fmt.Errorf("flush 0x%08x: %w", uint32(handle), err)
	}
	return nil
}

// wrapEndorsementError adds what an operator can do to the TPM's own words about the endorsement
// hierarchy.
func wrapEndorsementError(err error) error { return wrapHierarchyError(tpm2.TPMRHEndorsement, err) }

// wrapHierarchyError is hint for a hierarchy.
func wrapHierarchyError(hierarchy tpm2.TPMHandle, err error) error {
	name := "endorsement"
	if hierarchy == tpm2.TPMRHOwner {
		name = "owner"
	}
	switch {
	case errors.Is(err, tpm2.TPMRCBadAuth), errors.Is(err, tpm2.TPMRCAuthFail):
		return fmt.Errorf("%w: wrong authorisation value for the %s hierarchy: %w", ErrAuth, name, err)
	case errors.Is(err, tpm2.TPMRCHierarchy):
		return fmt.Errorf("the %s hierarchy is disabled: %w", name, err)
	}
	return wrapSlotError(err)
}

// wrapSlotError says of a command that found no room in the TPM what takes it. A persistent
// key needs room as well while it is used.
func wrapSlotError(err error) error {
	for _, code := range []error{tpm2.TPMRCObjectMemory, tpm2.TPMRCObjectHandles, tpm2.TPMRCSessionMemory, tpm2.TPMRCSessionHandles, tpm2.TPMRCMemory} {
		if errors.Is(err, code) {
			return fmt.Errorf("%w: no free slot: %w", ErrBusy, err)
		}
	}
	return err
}

// flushAfter flushes a handle whether or not its use has failed with err, and returns both errors.
func (t *TPM) flushAfter(ctx context.Context, handle tpm2.TPMHandle, err error) error {
	flushErr := t.flush(ctx, handle)
	return errors.Join(err, flushErr)
}
