// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"io"
	"math/big"
	"sync"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tss2"
)

// newResidentKey creates a key inside the TPM. The private key never leaves the TPM in plaintext.
func newResidentKey(ctx context.Context, storage Storage) (*Key, error) {
	blob, err := storage.CreateKey(ctx, attest.KeyTemplate())
	if err != nil {
		return nil, err
	}
	file := tss2.Key{Parent: uint32(storage.Parent()), Public: blob.Public, Private: blob.Private}
	signer, err := NewSigners(storage).open(ctx, file)
	if err != nil {
		return nil, err
	}
	text, err := file.PEM()
	if err != nil {
		return nil, err
	}
	key, err := newKey(ModeResident, signer)
	if err != nil {
		return nil, err
	}
	key.resident = &blob
	key.encodePEM = func() ([]byte, error) { return text, nil }
	return key, nil
}

// Signers creates a [crypto.Signer] for each key file whose key resides in one particular TPM. The
// returned signers are safe for concurrent use, because they share a mutex and sign one at a time.
type Signers struct {
	mu      sync.Mutex
	storage Storage
}

// NewSigners returns a Signers that uses storage. No other code may use storage while the signers
// are in use.
func NewSigners(storage Storage) *Signers { return &Signers{storage: storage} }

// Open returns a signer for a TSS2 key file from [Key.PEM]. The signer works until ctx is done or
// the storage is closed.
//
// The signer supports only ECDSA with SHA-256, so a [crypto/tls.Certificate] that uses it must list
// only ECDSAWithP256AndSHA256 in SupportedSignatureAlgorithms. The key is not loaded until the
// first signature, which fails with tpm.ErrWrongSRK if the key belongs to a different SRK.
func (s *Signers) Open(ctx context.Context, text []byte) (crypto.Signer, error) {
	file, err := tss2.Parse(text)
	if err != nil {
		return nil, fmt.Errorf("open key: %w", err)
	}
	// Accept any standard parent handle, not only the current one, and let TPM2_Load decide. The
	// same SRK has a different handle after it is persisted or evicted.
	if err := tpm.CheckParent(tpm2.TPMHandle(file.Parent)); err != nil {
		return nil, fmt.Errorf("open key: %w", err)
	}
	signer, err := s.open(ctx, file)
	if err != nil {
		return nil, fmt.Errorf("open key: %w", err)
	}
	return signer, nil
}

func (s *Signers) open(ctx context.Context, file tss2.Key) (crypto.Signer, error) {
	public, err := parseResidentPublicKey(file)
	if err != nil {
		return nil, err
	}
	return &residentSigner{ctx: ctx, signers: s, blob: tpm.Blob{Public: file.Public, Private: file.Private}, public: public}, nil
}

// parseResidentPublicKey returns the public key in file. It fails unless the public area, apart
// from the public point, matches attest.KeyTemplate.
func parseResidentPublicKey(file tss2.Key) (*ecdsa.PublicKey, error) {
	public, err := file.PublicKey()
	if err != nil {
		return nil, err
	}
	spki, err := x509.MarshalPKIXPublicKey(public)
	if err != nil {
		return nil, fmt.Errorf("encode public key: %w", err)
	}
	want, err := attest.KeyName(spki)
	if err != nil {
		return nil, err
	}
	digest := crypto.SHA256.New()
	digest.Write(file.Public)
	if !bytes.Equal(digest.Sum([]byte{0, byte(tpm2.TPMAlgSHA256)}), want) {
		return nil, errors.New("the key was not created by omen-agent")
	}
	return public, nil
}

// A residentSigner implements crypto.Signer with a key in the TPM. It stores a context because Sign
// does not take one.
type residentSigner struct {
	ctx     context.Context
	signers *Signers
	blob    tpm.Blob
	public  *ecdsa.PublicKey
}

// Public returns the *ecdsa.PublicKey.
func (s *residentSigner) Public() crypto.PublicKey { return s.public }

// Sign returns the ASN.1 ECDSA signature (RFC 3279 section 2.2.3) of a SHA-256 digest. It ignores
// the random source, because the TPM uses its own.
func (s *residentSigner) Sign(_ io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if opts == nil || opts.HashFunc() != crypto.SHA256 || len(digest) != crypto.SHA256.Size() {
		return nil, errors.New("this TPM key only signs SHA-256 digests")
	}
	s.signers.mu.Lock()
	defer s.signers.mu.Unlock()
	if err := s.ctx.Err(); err != nil {
		return nil, err
	}
	// Do not cancel a running command, because that would break the TPM connection that other
	// signers share.
	sigR, sigS, err := s.signers.storage.Sign(context.WithoutCancel(s.ctx), s.blob, digest)
	if err != nil {
		return nil, err
	}
	return asn1.Marshal(struct{ R, S *big.Int }{sigR, sigS})
}
