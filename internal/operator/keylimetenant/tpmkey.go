// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"context"
	"crypto"
	"crypto/tls"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/issuer"
)

// tpmCertificate returns a certificate that signs with a TSS2 key.
func tpmCertificate(ctx context.Context, device string, chain, key []byte) (tls.Certificate, error) {
	pair, err := keypair.Parse(chain, key)
	if err != nil {
		return tls.Certificate{}, err
	}
	if signer, ok := pair.Signer.(*keypair.TPMSigner); ok {
		signer.Bind(ctx, func(ctx context.Context, key, digest []byte) ([]byte, error) {
			return signInTPM(ctx, device, key, digest)
		})
	}
	certificate := tls.Certificate{PrivateKey: pair.Signer, SupportedSignatureAlgorithms: []tls.SignatureScheme{tls.ECDSAWithP256AndSHA256}}
	for _, cert := range pair.Chain {
		certificate.Certificate = append(certificate.Certificate, cert.Raw)
	}
	return certificate, nil
}

func signInTPM(ctx context.Context, device string, key, digest []byte) ([]byte, error) {
	conn, err := tpm.Open(ctx, tpm.Config{Device: device})
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	storage, err := conn.Storage(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = storage.Close(ctx) }()
	signer, err := issuer.NewSigners(storage).Open(ctx, key)
	if err != nil {
		return nil, err
	}
	return signer.Sign(nil, digest, crypto.SHA256)
}
