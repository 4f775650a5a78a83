// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"context"
	"fmt"

	"github.com/google/go-tpm/tpm2"
)

// A sessionKind is the type of a session and the direction in which it encrypts.
type sessionKind int

const (
	sealSession         sessionKind = iota // HMAC session that encrypts the command's secret
	unsealSession                          // HMAC session that encrypts the response's secret
	unsealPolicySession                    // policy session that encrypts the response's secret
)

// sessionNonceSize is the size of the caller's nonces, in bytes.
const sessionNonceSize = 16

// options returns the options for a session that is salted to parent and encrypts the secret on the
// bus. The salt is encrypted to the expected public key of parent. If a different key is loaded at
// that handle, every command in the session therefore fails.
func (k sessionKind) options(parent Key) []tpm2.AuthOption {
	direction := tpm2.EncryptOut
	if k == sealSession {
		direction = tpm2.EncryptIn
	}
	return []tpm2.AuthOption{tpm2.Salted(parent.handle, parent.public), tpm2.AESEncryption(128, direction)}
}

// withSession calls fn with a session for one authorized command. Outside a batch, the session has
// ended when withSession returns.
func (s *Storage) withSession(ctx context.Context, parent Key, kind sessionKind, fn func(tpm2.Session) error) (err error) {
	if s.batch != nil {
		return s.withBatchSession(ctx, parent, kind, fn)
	}
	if kind != unsealPolicySession {
		// A single-use session ends with its command, so it needs no TPM2_FlushContext.
		return fn(tpm2.HMAC(tpm2.TPMAlgSHA256, sessionNonceSize, kind.options(parent)...))
	}
	session, err := s.startSession(ctx, parent, kind)
	if err != nil {
		return err
	}
	defer func() { err = s.tpm.flushAfter(ctx, session.Handle(), err) }()
	return fn(session)
}

// startSession starts a session that stays open until the caller flushes it.
func (s *Storage) startSession(ctx context.Context, parent Key, kind sessionKind) (tpm2.Session, error) {
	start := tpm2.HMACSession
	if kind == unsealPolicySession {
		start = tpm2.PolicySession
	}
	// Discard go-tpm's close function. It is bound to ctx, which may be canceled by the time the
	// session has to be flushed.
	session, _, err := start(s.tpm.transport(ctx), tpm2.TPMAlgSHA256, sessionNonceSize, kind.options(parent)...)
	if err != nil {
		return nil, fmt.Errorf("start session: %w", wrapStorageError(err))
	}
	return session, nil
}
