// SPDX-License-Identifier: Apache-2.0

package tss2

import (
	"bytes"
	"encoding/asn1"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"

	"golang.org/x/crypto/cryptobyte"
	cryptobyte_asn1 "golang.org/x/crypto/cryptobyte/asn1"
)

// Label is the PEM label of a TPM key file.
const Label = "TSS2 PRIVATE KEY"

const (
	maxFileSize = 8 << 10 // in bytes; a P-256 key file is about 420 bytes long
	maxPartSize = 1 << 10 // in bytes, for each of the public and private parts
)

// A Key holds the data that TPM2_Load needs to load a key. The data is useless to any TPM but the
// one that created it.
type Key struct {
	// Parent is the handle of the parent key. It can also be the handle of a hierarchy, in which
	// case the parent is that hierarchy's standard primary key (TPM 2.0 part 2, section 7).
	Parent uint32
	// Public is a TPMT_PUBLIC (TPM 2.0 part 2, section 12.2.4).
	Public []byte
	// Private is the contents of a TPM2B_PRIVATE, without the size (TPM 2.0 part 2, section
	// 12.3.7).
	Private []byte
}

// oidLoadableKey is id-loadablekey, the type of a key for TPM2_Load.
var oidLoadableKey = asn1.ObjectIdentifier{2, 23, 133, 10, 1, 3}

// tagEmptyAuth is the ASN.1 tag of the emptyAuth field, which marks a key without a password.
var tagEmptyAuth = cryptobyte_asn1.Tag(0).ContextSpecific().Constructed()

// errUnsupportedFile is deliberately generic, so that it reveals nothing about the file's contents.
var errUnsupportedFile = errors.New("not a TSS2 private key without password and optional fields")

// Is reports whether text starts with the PEM header of a TSS2 key file, ignoring leading white
// space. It does not parse the rest.
func Is(text []byte) bool {
	return bytes.HasPrefix(bytes.TrimSpace(text), []byte("-----BEGIN "+Label+"-----"))
}

// PEM encodes the key file, with the fields type, emptyAuth, parent, pubkey and privkey
// (draft-bottomley-tpm2-keys, section 3.1).
func (k Key) PEM() ([]byte, error) {
	for _, part := range [][]byte{k.Public, k.Private} {
		if len(part) == 0 || len(part) > maxPartSize {
			return nil, fmt.Errorf("encode TSS2 key: a half of %d bytes, want 1 to %d", len(part), maxPartSize)
		}
	}
	b := cryptobyte.NewBuilder(nil)
	b.AddASN1(cryptobyte_asn1.SEQUENCE, func(b *cryptobyte.Builder) {
		b.AddASN1ObjectIdentifier(oidLoadableKey)
		b.AddASN1(tagEmptyAuth, func(b *cryptobyte.Builder) { b.AddASN1Boolean(true) })
		b.AddASN1Uint64(uint64(k.Parent))
		b.AddASN1OctetString(encodeTPM2B(k.Public))
		b.AddASN1OctetString(encodeTPM2B(k.Private))
	})
	der, err := b.Bytes()
	if err != nil {
		return nil, fmt.Errorf("encode TSS2 key: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: Label, Bytes: der}), nil
}

// encodeTPM2B returns b prefixed with its 16-bit size.
func encodeTPM2B(b []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...)
}

// Parse decodes a key file. The text must contain exactly one PEM block, surrounded by nothing but
// white space.
func Parse(text []byte) (Key, error) {
	text = bytes.TrimSpace(text)
	if len(text) > maxFileSize || !Is(text) {
		return Key{}, errUnsupportedFile
	}
	block, rest := pem.Decode(text)
	if block == nil || block.Type != Label || len(block.Headers) > 0 || len(rest) > 0 {
		return Key{}, errUnsupportedFile
	}
	if bytes.Count(text, []byte("-----BEGIN ")) > 1 { // pem.Decode silently skips malformed blocks
		return Key{}, errUnsupportedFile
	}
	return parseDER(block.Bytes)
}

func parseDER(der []byte) (key Key, err error) {
	input := cryptobyte.String(der)
	var fields, auth, public, private cryptobyte.String
	var keyType asn1.ObjectIdentifier
	var isEmptyAuth bool
	ok := input.ReadASN1(&fields, cryptobyte_asn1.SEQUENCE) && input.Empty() &&
		fields.ReadASN1ObjectIdentifier(&keyType) && keyType.Equal(oidLoadableKey) &&
		fields.ReadASN1(&auth, tagEmptyAuth) && auth.ReadASN1Boolean(&isEmptyAuth) && isEmptyAuth && auth.Empty() &&
		fields.ReadASN1Integer(&key.Parent) &&
		fields.ReadASN1(&public, cryptobyte_asn1.OCTET_STRING) && readTPM2B(public, &key.Public) &&
		fields.ReadASN1(&private, cryptobyte_asn1.OCTET_STRING) && readTPM2B(private, &key.Private) &&
		fields.Empty()
	if !ok {
		return Key{}, errUnsupportedFile
	}
	return key, nil
}

func readTPM2B(s cryptobyte.String, out *[]byte) bool {
	var inner cryptobyte.String
	ok := s.ReadUint16LengthPrefixed(&inner) && s.Empty() && len(inner) > 0 && len(inner) <= maxPartSize
	*out = inner
	return ok
}
