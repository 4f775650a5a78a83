// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"errors"
	"fmt"

	"github.com/google/go-tpm/tpm2"
)

// Persist creates a primary key in hierarchy and makes it persistent at handle, as another program
// on the machine might. It returns the key's TPMT_PUBLIC.
func (t *TPM) Persist(hierarchy, handle tpm2.TPMHandle, template tpm2.TPMTPublic) (public []byte, err error) {
	created, err := tpm2.CreatePrimary{PrimaryHandle: hierarchy, InPublic: tpm2.New2B(template)}.Execute(t)
	if err != nil {
		return nil, fmt.Errorf("make primary key: %w", err)
	}
	_, err = tpm2.EvictControl{
		Auth: tpm2.TPMRHOwner, ObjectHandle: &tpm2.NamedHandle{Handle: created.ObjectHandle, Name: created.Name}, PersistentHandle: handle,
	}.Execute(t)
	if err != nil {
		err = fmt.Errorf("persist key at 0x%08x: %w", uint32(handle), err)
	}
	flushErr := t.Flush(created.ObjectHandle)
	return created.OutPublic.Bytes(), errors.Join(err, flushErr)
}

// Evict removes the persistent key at handle.
func (t *TPM) Evict(handle tpm2.TPMHandle) error {
	existing, err := tpm2.ReadPublic{ObjectHandle: handle}.Execute(t)
	if err == nil {
		_, err = tpm2.EvictControl{
			Auth: tpm2.TPMRHOwner, ObjectHandle: &tpm2.NamedHandle{Handle: handle, Name: existing.Name}, PersistentHandle: handle,
		}.Execute(t)
	}
	if err != nil {
		return fmt.Errorf("evict 0x%08x: %w", uint32(handle), err)
	}
	return nil
}

// Occupy loads n transient keys, like a program that does not use a resource manager. It returns
// their handles, which the caller must pass to [TPM.Flush].
func (t *TPM) Occupy(n int) (handles []tpm2.TPMHandle, err error) {
	for range n {
		created, err := tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(tpm2.ECCSRKTemplate)}.Execute(t)
		if err != nil {
			return handles, fmt.Errorf("occupy: %w", err)
		}
		handles = append(handles, created.ObjectHandle)
	}
	return handles, nil
}

// Flush removes transient objects or sessions with TPM2_FlushContext.
func (t *TPM) Flush(handles ...tpm2.TPMHandle) error {
	var flushErr error
	for _, handle := range handles {
		if _, err := (tpm2.FlushContext{FlushHandle: handle}).Execute(t); err != nil {
			err = fmt.Errorf("flush 0x%08x: %w", uint32(handle), err)
			flushErr = errors.Join(flushErr, err)
		}
	}
	return flushErr
}

// SetAuth sets the password of a hierarchy, whose current password must be empty.
func (t *TPM) SetAuth(hierarchy tpm2.TPMHandle, value string) error {
	_, err := tpm2.HierarchyChangeAuth{AuthHandle: hierarchy, NewAuth: tpm2.TPM2BAuth{Buffer: []byte(value)}}.Execute(t)
	if err != nil {
		return fmt.Errorf("set authorisation value: %w", err)
	}
	return nil
}

// LockOut sends wrong passwords until the TPM enters dictionary-attack lockout (TPM 2.0 part 1,
// section 19.8).
func (t *TPM) LockOut() error {
	template := tpm2.ECCSRKTemplate
	template.ObjectAttributes.NoDA = false
	created, err := tpm2.CreatePrimary{
		PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(template),
		InSensitive: tpm2.TPM2BSensitiveCreate{Sensitive: &tpm2.TPMSSensitiveCreate{UserAuth: tpm2.TPM2BAuth{Buffer: []byte("right")}}},
	}.Execute(t)
	if err != nil {
		return fmt.Errorf("lock out: %w", err)
	}
	for range 100 {
		_, err = tpm2.Create{
			ParentHandle: tpm2.AuthHandle{Handle: created.ObjectHandle, Name: created.Name, Auth: tpm2.PasswordAuth([]byte("wrong"))},
			InPublic:     tpm2.New2B(tpm2.ECCSRKTemplate),
		}.Execute(t)
		if errors.Is(err, tpm2.TPMRCLockout) {
			return t.Flush(created.ObjectHandle)
		}
	}
	flushErr := t.Flush(created.ObjectHandle)
	return errors.Join(fmt.Errorf("lock out: the TPM still says: %w", err), flushErr)
}
