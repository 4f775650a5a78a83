// SPDX-License-Identifier: Apache-2.0

package keypair

import (
	"context"
	"crypto"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"

	"funlab.casa/omen/tss2"
)

// KeyPEM is a PEM-encoded private key. It is redacted when it is formatted, logged or marshaled.
type KeyPEM []byte

const redacted = "[private key]"

// String implements [fmt.Stringer] and redacts the key.
func (KeyPEM) String() string { return redacted }

// GoString implements [fmt.GoStringer] and redacts the key.
func (KeyPEM) GoString() string { return redacted }

// Format implements [fmt.Formatter] and redacts the key for every verb.
func (KeyPEM) Format(state fmt.State, _ rune) {
	// A fmt.Formatter cannot return an error.
	_, _ = io.WriteString(state, redacted)
}

// LogValue implements [slog.LogValuer] and redacts the key.
func (KeyPEM) LogValue() slog.Value { return slog.StringValue(redacted) }

// MarshalText redacts the key in text encodings, including JSON.
func (KeyPEM) MarshalText() ([]byte, error) { return []byte(redacted), nil }

// A SignFunc signs a SHA-256 digest with a TPM-resident key, given the content of its key file. It
// returns an ASN.1-encoded ECDSA signature (RFC 3279, section 2.2.3).
type SignFunc func(ctx context.Context, key, digest []byte) (signature []byte, err error)

// ErrNoTPM means that a [TPMSigner] was used before it was bound to a [SignFunc].
var ErrNoTPM = errors.New("the key is in the TPM, which cannot be reached")

// parseTPMKey parses the TSS2 key file of a TPM-resident key.
func parseTPMKey(data []byte) (crypto.Signer, *pem.Block, error) {
	key, err := tss2.Parse(data)
	if err != nil {
		return nil, nil, err
	}
	public, err := key.PublicKey()
	data, encodeErr := key.PEM()
	if err := errors.Join(err, encodeErr); err != nil {
		return nil, nil, err
	}
	block, _ := pem.Decode(data)
	return &TPMSigner{public: public, keyFile: data, ctx: context.Background()}, block, nil
}

// A TPMSigner is a [crypto.Signer] for a TPM-resident key. It uses the TPM only when it signs, so a
// probe that needs no signature works without a TPM.
type TPMSigner struct {
	public  crypto.PublicKey
	keyFile []byte
	ctx     context.Context // stored because crypto.Signer.Sign takes no context
	sign    SignFunc        // nil until Bind is called
}

// Bind sets the function and the context that Sign uses to reach the TPM.
func (s *TPMSigner) Bind(ctx context.Context, sign SignFunc) { s.ctx, s.sign = ctx, sign }

// Public returns the public key.
func (s *TPMSigner) Public() crypto.PublicKey { return s.public }

// Sign implements [crypto.Signer]. It supports only SHA-256 digests.
func (s *TPMSigner) Sign(_ io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if s.sign == nil {
		return nil, ErrNoTPM
	}
	if opts.HashFunc() != crypto.SHA256 {
		return nil, fmt.Errorf("a key in the TPM can sign only SHA-256 digests, not %v", opts.HashFunc())
	}
	return s.sign(s.ctx, s.keyFile, digest)
}
