// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"slices"

	"github.com/spiffe/go-spiffe/v2/spiffeid"

	"funlab.casa/omen/internal/tpm"
)

// Key is an ECDSA P-256 key pair that was generated on this host for one certificate. It prints and
// serializes as "[key]". Its methods are safe for concurrent use, except for those that use the
// TPM.
type Key struct {
	// signer and encodePEM are functions so that the private key cannot be printed. Package fmt
	// prints only the address of a function, whereas with some verbs it follows a pointer in an
	// unexported field.
	signer    func() crypto.Signer
	encodePEM func() ([]byte, error) // returns the contents of the key file
	mode      Mode
	spki      []byte
	resident  *tpm.Blob // nil unless the private key resides in the TPM
}

// NewKey generates a key in the given mode, which must not be ModeAuto. Only ModeResident uses
// storage, which must then stay open for as long as the key is used for signing.
func NewKey(ctx context.Context, mode Mode, storage Storage) (*Key, error) {
	if err := CheckMode(mode); err != nil {
		return nil, err
	}
	var key *Key
	var err error
	switch {
	case mode == ModeResident && storage != nil:
		key, err = newResidentKey(ctx, storage)
	case mode == ModeFile || mode == ModeSealed:
		key, err = newSoftwareKey(mode)
	default:
		err = fmt.Errorf("cannot create a key of mode %q here", mode)
	}
	if err != nil {
		return nil, fmt.Errorf("create key: %w", err)
	}
	return key, nil
}

// newSoftwareKey generates a key in memory.
func newSoftwareKey(mode Mode) (*Key, error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	key, err := newKey(mode, private)
	if err != nil {
		return nil, err
	}
	key.encodePEM = func() ([]byte, error) { return encodePKCS8(private) }
	return key, nil
}

// pkcs8Label is the PEM label of PKCS #8 (RFC 7468 section 10).
const pkcs8Label = "PRIVATE KEY"

// encodePKCS8 encodes a private key as PKCS #8 PEM.
func encodePKCS8(private *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return nil, err
	}
	defer clear(der)
	return pem.EncodeToMemory(&pem.Block{Type: pkcs8Label, Bytes: der}), nil
}

func newKey(mode Mode, signer crypto.Signer) (*Key, error) {
	spki, err := x509.MarshalPKIXPublicKey(signer.Public())
	if err != nil {
		return nil, fmt.Errorf("encode public key: %w", err)
	}
	return &Key{mode: mode, spki: spki, signer: func() crypto.Signer { return signer }}, nil
}

// Mode returns how the private key is stored.
func (k *Key) Mode() Mode { return k.mode }

// Resident returns the blob from which the TPM loads the key, for example for TPM2_Certify. It
// returns nil if the key does not reside in the TPM.
func (k *Key) Resident() *tpm.Blob { return k.resident }

// SPKI returns the public key as a DER SubjectPublicKeyInfo (RFC 5280 section 4.1). The host's
// login is bound to this value, and the issued certificate must contain it.
func (k *Key) SPKI() []byte { return slices.Clone(k.spki) }

// CSR returns a PEM PKCS #10 request (RFC 2986) for r, signed with ecdsa-with-SHA256. The request
// contains only the names in r, because the PKI role decides the usage and lifetime.
func (k *Key) CSR(r Request) ([]byte, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	template := &x509.CertificateRequest{
		Subject:            pkix.Name{CommonName: r.CommonName},
		DNSNames:           r.dnsNames(),
		SignatureAlgorithm: x509.ECDSAWithSHA256,
	}
	for _, addr := range r.IP {
		template.IPAddresses = append(template.IPAddresses, net.IP(addr.AsSlice()))
	}
	if r.URI != "" {
		id, err := spiffeid.FromString(r.URI)
		if err != nil {
			return nil, fmt.Errorf("uri: %w", err)
		}
		template.URIs = []*url.URL{id.URL()}
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, k.signer())
	if err != nil {
		return nil, fmt.Errorf("sign request for %q: %w", r.Name, err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}), nil
}

// PEM returns the contents of the key file. That is a TSS2 PRIVATE KEY for a key that resides in
// the TPM, and unencrypted PKCS #8 (RFC 5958) otherwise. Keylime reads both SEC 1 and PKCS #8, but
// PKCS #8 has the advantage of a single PEM label for all key algorithms.
func (k *Key) PEM() (PrivateKey, error) {
	text, err := k.encodePEM()
	if err != nil {
		return PrivateKey{}, fmt.Errorf("encode private key: %w", err)
	}
	return PrivateKey{pem: func() []byte { return text }}, nil
}

const (
	redactedKey        = "[key]"
	redactedPrivateKey = "[private key]"
)

// Format implements [fmt.Formatter]. It prints a placeholder for every verb.
func (k *Key) Format(s fmt.State, _ rune) { _, _ = io.WriteString(s, redactedKey) }

// String returns a placeholder.
func (k *Key) String() string { return redactedKey }

// GoString returns a placeholder.
func (k *Key) GoString() string { return redactedKey }

// LogValue returns a placeholder.
func (k *Key) LogValue() slog.Value { return slog.StringValue(redactedKey) }

// MarshalText returns a placeholder, which also redacts the key in JSON and other text encodings.
func (k *Key) MarshalText() ([]byte, error) { return []byte(redactedKey), nil }

// PrivateKey holds a PEM-encoded private key. It prints and serializes as "[private key]". The key
// stays hidden even if it is an unexported field of a printed value.
type PrivateKey struct{ pem func() []byte }

// Reveal returns a copy of the PEM text, which ends in a newline, or nil for the zero PrivateKey.
// Only the code that writes the key to a 0600 file should call it.
func (p PrivateKey) Reveal() []byte {
	if p.pem == nil {
		return nil
	}
	return slices.Clone(p.pem())
}

// Format implements [fmt.Formatter]. It prints a placeholder for every verb.
func (p PrivateKey) Format(s fmt.State, _ rune) { _, _ = io.WriteString(s, redactedPrivateKey) }

// String returns a placeholder.
func (p PrivateKey) String() string { return redactedPrivateKey }

// GoString returns a placeholder.
func (p PrivateKey) GoString() string { return redactedPrivateKey }

// LogValue returns a placeholder.
func (p PrivateKey) LogValue() slog.Value { return slog.StringValue(redactedPrivateKey) }

// MarshalText returns a placeholder, which also redacts the key in JSON and other text encodings.
func (p PrivateKey) MarshalText() ([]byte, error) { return []byte(redactedPrivateKey), nil }
