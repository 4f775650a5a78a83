// SPDX-License-Identifier: Apache-2.0

package signing

import (
	"bytes"
	"crypto"
	"io"
	"slices"

	"github.com/ProtonMail/go-crypto/openpgp"
	"github.com/ProtonMail/go-crypto/openpgp/armor"
	"github.com/ProtonMail/go-crypto/openpgp/packet"
)

// config restricts signatures to the features that gpg uses, so that every rpm version can read
// them.
func config() *packet.Config {
	return &packet.Config{DefaultHash: crypto.SHA256, NonDeterministicSignaturesViaNotation: new(false)}
}

// Sign returns a detached binary signature.
func (k *Key) Sign(message io.Reader) ([]byte, error) {
	var signature bytes.Buffer
	err := openpgp.DetachSign(&signature, k.entity, message, config())
	return signature.Bytes(), err
}

// SignArmored returns a detached ASCII-armored signature.
func (k *Key) SignArmored(message []byte) ([]byte, error) {
	return writeArmored(openpgp.SignatureType, func(w io.Writer) error {
		return openpgp.DetachSign(w, k.entity, bytes.NewReader(message), config())
	})
}

// ClearSign returns text with an inline signature. The text must end with a newline, and no line
// may begin with a dash or end with white space.
//
// It does not use the library's clearsign package, which omits the armor checksum. Without that
// checksum, gpgv 2.2 rejects every signature whose base64 form needs no padding.
func (k *Key) ClearSign(text []byte) ([]byte, error) {
	// The final newline is not signed (RFC 9580, section 7.1).
	signed := bytes.TrimSuffix(text, []byte("\n"))
	signature, err := writeArmored(openpgp.SignatureType, func(w io.Writer) error {
		return openpgp.DetachSignText(w, k.entity, bytes.NewReader(signed), config())
	})
	if err != nil {
		return nil, err
	}
	const header = "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n"
	return slices.Concat([]byte(header), text, signature), nil
}

// Public returns the ASCII-armored public key.
func (k *Key) Public() ([]byte, error) {
	return writeArmored(openpgp.PublicKeyType, k.entity.Serialize)
}

func writeArmored(blockType string, write func(io.Writer) error) ([]byte, error) {
	var out bytes.Buffer
	w, err := armor.Encode(&out, blockType, nil)
	if err != nil {
		return nil, err
	}
	if err := write(w); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return append(out.Bytes(), '\n'), nil
}
