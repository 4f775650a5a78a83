// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"context"
	"fmt"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"
)

// A Credential is the output of TPM2_MakeCredential on the server: the contents of a
// TPM2B_ID_OBJECT and of a TPM2B_ENCRYPTED_SECRET.
type Credential struct {
	Blob, Secret []byte
}

// ActivateCredential runs TPM2_ActivateCredential to recover the secret that a server wrapped for
// ak and ek (TPM 2.0 part 3, section 12.5).
//
// The EK is authorized by its policy, which is TPM2_PolicySecret with the endorsement hierarchy.
// The session is salted to the EK and encrypts the response, so the secret never crosses the bus in
// plaintext. Password authorization of the EK is never tried, because it is subject to
// dictionary-attack protection.
//
// If the EK template's policy ends in TPM2_PolicyOR (template H-3), branches must hold the digests
// of that policy's branches. For the other templates (L-1, L-2), branches is nil.
func (t *TPM) ActivateCredential(ctx context.Context, ak, ek Key, branches [][]byte, credential Credential) (secret []byte, err error) {
	// Discard go-tpm's close function. It is bound to ctx, which may be canceled by the time the
	// session has to be flushed.
	session, _, err := tpm2.PolicySession(t.transport(ctx), ek.public.NameAlg, 16,
		tpm2.Salted(ek.handle, ek.public), tpm2.AESEncryption(128, tpm2.EncryptOut))
	if err != nil {
		return nil, fmt.Errorf("activate credential: start session: %w", wrapEndorsementError(err))
	}
	defer func() { err = t.flushAfter(ctx, session.Handle(), err) }()
	if err = t.satisfyEKPolicy(t.transport(ctx), session, branches); err != nil {
		return nil, fmt.Errorf("activate credential: %w", err)
	}
	response, err := tpm2.ActivateCredential{
		ActivateHandle: ak.authHandle(),
		KeyHandle:      tpm2.AuthHandle{Handle: ek.handle, Name: ek.name, Auth: session},
		CredentialBlob: tpm2.TPM2BIDObject{Buffer: credential.Blob},
		Secret:         tpm2.TPM2BEncryptedSecret{Buffer: credential.Secret},
	}.Execute(t.transport(ctx))
	if err != nil {
		return nil, fmt.Errorf("activate credential: %w", wrapSlotError(err))
	}
	return response.CertInfo.Buffer, nil
}

// satisfyEKPolicy runs the EK's policy commands in session. The policy is either PolicyA, or
// PolicyB with PolicyA as its first branch (TCG EK Credential Profile 2.5, annex B).
func (t *TPM) satisfyEKPolicy(conn transport.TPM, session tpm2.Session, branches [][]byte) error {
	_, err := tpm2.PolicySecret{
		AuthHandle:    t.endorsementAuth(),
		PolicySession: session.Handle(),
		NonceTPM:      session.NonceTPM(),
	}.Execute(conn)
	if err != nil {
		return fmt.Errorf("policy secret: %w", wrapEndorsementError(err))
	}
	if branches == nil {
		return nil
	}
	var list tpm2.TPMLDigest
	for _, branch := range branches {
		list.Digests = append(list.Digests, tpm2.TPM2BDigest{Buffer: branch})
	}
	if _, err := (tpm2.PolicyOr{PolicySession: session.Handle(), PHashList: list}).Execute(conn); err != nil {
		return fmt.Errorf("policy or: %w", err)
	}
	return nil
}
