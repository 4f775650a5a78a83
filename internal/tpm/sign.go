// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/big"

	"github.com/google/go-tpm/tpm2"
)

// CreateKey creates a signing key from template under the SRK. It uses TPM2_CreateLoaded, or
// TPM2_Create and TPM2_Load if the TPM is older than revision 1.38. The key stays loaded until a
// different key is used, a secret is sealed or unsealed, or Close is called.
func (s *Storage) CreateKey(ctx context.Context, template tpm2.TPMTPublic) (blob Blob, err error) {
	if err := s.flushLoadedKey(ctx); err != nil {
		return Blob{}, err
	}
	err = s.withSRK(ctx, func(parent Key) (err error) {
		blob, err = s.createLoaded(ctx, parent, template)
		if errors.Is(err, tpm2.TPMRCCommandCode) {
			blob, err = s.createThenLoad(ctx, parent, template)
		}
		return err
	})
	if err != nil {
		return Blob{}, fmt.Errorf("create key: %w", err)
	}
	return blob, nil
}

func (s *Storage) createLoaded(ctx context.Context, parent Key, template tpm2.TPMTPublic) (Blob, error) {
	response, err := tpm2.CreateLoaded{
		ParentHandle: parent.authHandle(),
		InPublic:     tpm2.New2BTemplate(&template),
	}.Execute(s.tpm.transport(ctx))
	if err != nil {
		return Blob{}, wrapStorageError(err)
	}
	blob := Blob{Public: response.OutPublic.Bytes(), Private: response.OutPrivate.Buffer}
	key, err := Key{handle: response.ObjectHandle}.withPublic(response.OutPublic)
	if err != nil {
		return Blob{}, s.tpm.flushAfter(ctx, response.ObjectHandle, err)
	}
	s.loaded = &loadedKey{key: key, private: blob.Private}
	return blob, nil
}

func (s *Storage) createThenLoad(ctx context.Context, parent Key, template tpm2.TPMTPublic) (Blob, error) {
	response, err := tpm2.Create{ParentHandle: parent.authHandle(), InPublic: tpm2.New2B(template)}.Execute(s.tpm.transport(ctx))
	if err != nil {
		return Blob{}, wrapStorageError(err)
	}
	blob := Blob{Public: response.OutPublic.Bytes(), Private: response.OutPrivate.Buffer}
	key, err := s.loadUnder(ctx, parent, blob)
	if err != nil {
		return Blob{}, err
	}
	s.loaded = &loadedKey{key: key, private: blob.Private}
	return blob, nil
}

// authHandle returns the key's handle, authorized with the empty password.
func (k Key) authHandle() tpm2.AuthHandle {
	return tpm2.AuthHandle{Handle: k.handle, Name: k.name, Auth: tpm2.PasswordAuth(nil)}
}

// flushLoadedKey flushes the signing key that is currently loaded, if any.
func (s *Storage) flushLoadedKey(ctx context.Context) error {
	if s.loaded == nil {
		return nil
	}
	handle := s.loaded.key.handle
	s.loaded = nil
	return s.tpm.flush(ctx, handle)
}

// ensureLoaded returns the key in blob, and loads it unless it is already loaded. It flushes the
// previously loaded key first.
func (s *Storage) ensureLoaded(ctx context.Context, blob Blob) (Key, error) {
	if s.loaded != nil && bytes.Equal(s.loaded.private, blob.Private) && bytes.Equal(s.loaded.key.publicBytes, blob.Public) {
		return s.loaded.key, nil
	}
	if err := s.flushLoadedKey(ctx); err != nil {
		return Key{}, err
	}
	key, err := s.load(ctx, blob)
	if err != nil {
		return Key{}, err
	}
	s.loaded = &loadedKey{key: key, private: blob.Private}
	return key, nil
}

// Sign signs a SHA-256 digest with the ECDSA key in blob, using TPM2_Sign (TPM 2.0 part 3, section
// 20.2).
func (s *Storage) Sign(ctx context.Context, blob Blob, digest []byte) (sigR, sigS *big.Int, err error) {
	key, err := s.ensureLoaded(ctx, blob)
	if err != nil {
		return nil, nil, fmt.Errorf("sign: %w", err)
	}
	response, err := tpm2.Sign{
		KeyHandle:  key.authHandle(),
		Digest:     tpm2.TPM2BDigest{Buffer: digest},
		InScheme:   tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgECDSA, Details: tpm2.NewTPMUSigScheme(tpm2.TPMAlgECDSA, &tpm2.TPMSSchemeHash{HashAlg: tpm2.TPMAlgSHA256})},
		Validation: tpm2.TPMTTKHashCheck{Tag: tpm2.TPMSTHashCheck, Hierarchy: tpm2.TPMRHNull},
	}.Execute(s.tpm.transport(ctx))
	if err != nil {
		return nil, nil, fmt.Errorf("sign: %w", wrapSlotError(err))
	}
	signature, err := response.Signature.Signature.ECDSA()
	if err != nil {
		return nil, nil, fmt.Errorf("sign: %w", err)
	}
	return new(big.Int).SetBytes(signature.SignatureR.Buffer), new(big.Int).SetBytes(signature.SignatureS.Buffer), nil
}

// Certify runs TPM2_Certify (TPM 2.0 part 3, section 18.2), in which ak attests that the key in
// blob is loaded in this TPM. It returns the signed TPMS_ATTEST and the TPMT_SIGNATURE, or
// ErrWrongSRK if the key's parent is not the expected SRK.
func (s *Storage) Certify(ctx context.Context, ak Key, blob Blob, qualifyingData []byte) (info, signature []byte, err error) {
	key, err := s.ensureLoaded(ctx, blob)
	if err != nil {
		return nil, nil, fmt.Errorf("certify: %w", err)
	}
	attestation, signature, err := s.certify(ctx, ak, key, qualifyingData)
	if err != nil {
		return nil, nil, fmt.Errorf("certify: %w", err)
	}
	if s.srk != nil && !certifiesKey(attestation, key, key.qualifiedNameUnder(s.srk.primaryQualifiedName(s.hierarchy)), qualifyingData) {
		return nil, nil, fmt.Errorf("certify: the key was not created under this parent: %w", ErrWrongSRK)
	}
	return attestation.Bytes(), signature, nil
}

// CertifyRoot certifies the SRK with ak, and returns the signed TPMS_ATTEST and the TPMT_SIGNATURE.
// It checks that the certified key is the SRK from [Storage.Root], and a primary key of its
// hierarchy.
//
// The caller must verify the signature. A valid signature shows that the SRK is in the same TPM as
// ak, so an interposer has not substituted its own key.
func (s *Storage) CertifyRoot(ctx context.Context, ak Key, qualifyingData []byte) (info, signature []byte, err error) {
	attestation, signature, err := s.certifyRoot(ctx, ak, qualifyingData)
	if s.persistent && (errors.Is(err, tpm2.TPMRCBadAuth) || errors.Is(err, tpm2.TPMRCAuthFail)) {
		// The persistent SRK has a password. Fall back to a transient SRK from the same template,
		// which has no password.
		s.persistent = false
		s.srk = nil
		attestation, signature, err = s.certifyRoot(ctx, ak, qualifyingData)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("certify storage root key: %w", err)
	}
	return attestation.Bytes(), signature, nil
}

func (s *Storage) certifyRoot(ctx context.Context, ak Key, qualifyingData []byte) (attestation *tpm2.TPM2BAttest, signature []byte, err error) {
	err = s.withSRK(ctx, func(root Key) (err error) {
		if attestation, signature, err = s.certify(ctx, ak, root, qualifyingData); err != nil {
			return err
		}
		if !certifiesKey(attestation, root, root.primaryQualifiedName(s.hierarchy), qualifyingData) {
			return errors.New("the certification is for another key")
		}
		return nil
	})
	return attestation, signature, err
}

func (s *Storage) certify(ctx context.Context, ak, key Key, qualifyingData []byte) (attestation *tpm2.TPM2BAttest, signature []byte, err error) {
	response, err := tpm2.Certify{
		ObjectHandle:   key.authHandle(),
		SignHandle:     ak.authHandle(),
		QualifyingData: tpm2.TPM2BData{Buffer: qualifyingData},
		InScheme:       tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgNull},
	}.Execute(s.tpm.transport(ctx))
	if err != nil {
		return nil, nil, wrapSlotError(err)
	}
	signature, err = marshalECDSA(response.Signature)
	return &response.CertifyInfo, signature, err
}

// certifiesKey reports whether attestation is a TPM-generated certification of key. The Name, the
// Qualified Name and the qualifying data must all match. It does not verify a signature.
func certifiesKey(attestation *tpm2.TPM2BAttest, key Key, qualifiedName, qualifyingData []byte) bool {
	contents, err := attestation.Contents()
	if err != nil || contents.Magic != tpm2.TPMGeneratedValue || !bytes.Equal(contents.ExtraData.Buffer, qualifyingData) {
		return false
	}
	certifyInfo, err := contents.Attested.Certify()
	return err == nil && bytes.Equal(certifyInfo.Name.Buffer, key.name.Buffer) && bytes.Equal(certifyInfo.QualifiedName.Buffer, qualifiedName)
}
