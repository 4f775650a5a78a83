// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"context"
	"errors"

	"github.com/google/go-tpm/tpm2"
)

// A batch holds the state that is shared by consecutive calls of Seal or Unseal. It keeps at most
// one object and one session loaded, so a batch needs no more TPM slots than a single call.
type batch struct {
	srk     *Key         // the transient SRK; nil if it is persistent or not loaded
	session tpm2.Session // nil if no session is open
	kind    sessionKind  // the kind of the open session
}

// BeginBatch makes the following calls of Seal and Unseal share the loaded SRK and one salted
// session, until EndBatch or Close. It sends no command, and does nothing if a batch is already
// open.
//
// The SRK and the session occupy TPM slots between calls, so the caller must not wait for the
// network or another program during a batch. A call that fails flushes both, and the next call
// recreates them.
func (s *Storage) BeginBatch() {
	if s.batch == nil {
		s.batch = &batch{}
	}
}

// EndBatch flushes the batch's SRK and session, even if ctx is done. It does nothing if no batch is
// open.
func (s *Storage) EndBatch(ctx context.Context) error {
	if s.batch == nil {
		return nil
	}
	err := s.flushBatch(ctx)
	s.batch = nil
	return err
}

// withBatchSRK calls fn with the SRK, which stays loaded unless fn fails.
func (s *Storage) withBatchSRK(ctx context.Context, fn func(parent Key) error) error {
	parent, err := s.batchSRK(ctx)
	if err == nil {
		err = fn(parent)
	}
	if err != nil {
		flushErr := s.flushBatch(ctx)
		return errors.Join(err, flushErr)
	}
	return nil
}

// batchSRK returns the SRK, and creates it if it is not loaded.
func (s *Storage) batchSRK(ctx context.Context) (Key, error) {
	if s.persistent {
		return *s.srk, nil
	}
	if s.batch.srk == nil {
		root, err := s.createSRK(ctx)
		if err != nil {
			return Key{}, err
		}
		s.batch.srk = &root
	}
	return *s.batch.srk, nil
}

// withBatchSession calls fn with the batch's session. It first starts a session of the given kind
// if none of that kind is open.
//
// If fn fails, the session is flushed, because its nonces and its policy digest are then unknown.
// After a successful command the TPM resets the policy digest, so each secret has to satisfy its
// policy again.
func (s *Storage) withBatchSession(ctx context.Context, parent Key, kind sessionKind, fn func(tpm2.Session) error) error {
	if s.batch.session == nil || s.batch.kind != kind {
		if err := s.flushBatchSession(ctx); err != nil {
			return err
		}
		session, err := s.startSession(ctx, parent, kind)
		if err != nil {
			return err
		}
		s.batch.session = session
		s.batch.kind = kind
	}
	if err := fn(s.batch.session); err != nil {
		flushErr := s.flushBatchSession(ctx)
		return errors.Join(err, flushErr)
	}
	return nil
}

func (s *Storage) flushBatch(ctx context.Context) error {
	err := s.flushBatchSession(ctx)
	if root := s.batch.srk; root != nil {
		s.batch.srk = nil
		return s.tpm.flushAfter(ctx, root.handle, err)
	}
	return err
}

func (s *Storage) flushBatchSession(ctx context.Context) error {
	session := s.batch.session
	if session == nil {
		return nil
	}
	s.batch.session = nil
	return s.tpm.flush(ctx, session.Handle())
}
