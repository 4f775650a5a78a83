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

// KeyPEM is a private key. It does not show itself in text of any kind.
type KeyPEM []byte

const redacted = "[private key]"

// String hides the key.
func (KeyPEM) String() string { return redacted }

// GoString hides the key.
func (KeyPEM) GoString() string { return redacted }

// Format hides the key from every verb of fmt.
func (KeyPEM) Format(state fmt.State, _ rune) {
	// A formatter has no way to report an error.
	_, _ = io.WriteString(state, redacted)
}

// LogValue hides the key.
func (KeyPEM) LogValue() slog.Value { return slog.StringValue(redacted) }

// MarshalText hides the key from encoders of text, JSON among them.
func (KeyPEM) MarshalText() ([]byte, error) { return []byte(redacted), nil }

// SignFunc signs a SHA-256 digest with the key that is in the TPM and whose key
// file this is. The signature is ECDSA in ASN.1 (RFC 3279, section 2.2.3).
type SignFunc func(ctx context.Context, key, digest []byte) (signature []byte, err error)

// ErrNoTPM means that a key is in the TPM and has no SignFunc.
var ErrNoTPM = errors.New("the key is in the TPM, which cannot be reached")

// parseTPMKey reads the file of a key that is in the TPM.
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
	return &Resident{public: public, keyFile: data, ctx: context.Background()}, block, nil
}

// A Resident is a crypto.Signer that asks the TPM for each signature, so that a
// probe that needs none needs no TPM.
type Resident struct {
	public  crypto.PublicKey
	keyFile []byte
	ctx     context.Context // of the probe: crypto.Signer has no place for one
	sign    SignFunc        // nil until Lend
}

// Lend has the key sign by sign, as long as ctx lasts.
func (k *Resident) Lend(ctx context.Context, sign SignFunc) { k.ctx, k.sign = ctx, sign }

// Public gives the public half.
func (k *Resident) Public() crypto.PublicKey { return k.public }

// Sign is of crypto.Signer.
func (k *Resident) Sign(_ io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if k.sign == nil {
		return nil, ErrNoTPM
	}
	if opts.HashFunc() != crypto.SHA256 {
		return nil, fmt.Errorf("a key in the TPM signs SHA-256, not %v", opts.HashFunc())
	}
	return k.sign(k.ctx, k.keyFile, digest)
}
