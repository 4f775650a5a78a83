// SPDX-License-Identifier: Apache-2.0

package ekservice

import (
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"net/url"
	"slices"
)

// The host names of the vendors' services.
const (
	AMDHost   = "ftpm.amd.com"
	IntelHost = "ekop.intel.com"
)

// ErrNoService means that this package knows no certificate service for a TPM's manufacturer.
var ErrNoService = errors.New("its vendor has no known service for EK certificates")

// A Request describes the download of one EK certificate. Only [NewRequest] can set its URL.
type Request struct {
	url    string
	decode func(body []byte) (der []byte, err error)
}

// URL returns the address that [Request.Do] contacts.
func (r *Request) URL() string { return r.url }

// NewRequest returns the request for the certificate of an EK, given as a DER SubjectPublicKeyInfo.
// The manufacturer is the TPM's ID from the TCG Vendor ID Registry. NewRequest does not contact the
// vendor.
//
// The URLs are derived as in tpm2_getekcertificate from tpm2-tools, and in go-attestation.
func NewRequest(manufacturer string, ekPublic []byte) (*Request, error) {
	if manufacturer != "AMD" && manufacturer != "INTC" {
		return nil, ErrNoService
	}
	key, err := x509.ParsePKIXPublicKey(ekPublic)
	if err != nil {
		return nil, fmt.Errorf("parse the endorsement key: %w", err)
	}
	amd, intel, err := hashInputs(key)
	if err != nil {
		return nil, err
	}
	if manufacturer == "AMD" {
		sum := sha256.Sum256(amd)
		return &Request{url: fmt.Sprintf("https://%s/pki/aia/%X", AMDHost, sum[:16]), decode: decodeDER}, nil
	}
	sum := sha256.Sum256(intel)
	name := url.QueryEscape(base64.URLEncoding.EncodeToString(sum[:]))
	return &Request{url: "https://" + IntelHost + "/ekcertservice/" + name, decode: decodeIntel}, nil
}

// ekExponent is the RSA exponent of every standard EK template.
const ekExponent = 65537

// hashInputs returns the bytes that each vendor hashes with SHA-256 to identify a key.
func hashInputs(key any) (amd, intel []byte, err error) {
	switch key := key.(type) {
	case *rsa.PublicKey:
		if key.E != ekExponent {
			return nil, nil, fmt.Errorf("the endorsement key has the RSA exponent %d", key.E)
		}
		modulus := key.N.Bytes()
		exponent := binary.BigEndian.AppendUint32(nil, ekExponent)
		return slices.Concat([]byte{0, 0, 0x22, 0x22}, exponent, modulus), slices.Concat(modulus, exponent[1:]), nil
	case *ecdsa.PublicKey:
		point, err := key.Bytes()
		if err != nil {
			return nil, nil, err
		}
		coordinates := point[1:] // skip the 0x04 prefix of an uncompressed point
		return slices.Concat([]byte{0, 0, 0x44, 0x44}, coordinates), coordinates, nil
	}
	return nil, nil, errors.New("the endorsement key is neither an RSA nor an ECC key")
}
