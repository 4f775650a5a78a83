// SPDX-License-Identifier: Apache-2.0

package x509util

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"math/big"
	"strings"
)

// throwawayPrefix begins the serial number of every throwaway. The mark is in the serial number,
// because that is all that a status or a failed probe keeps of a certificate.
const throwawayPrefix = "throwaway"

// NewThrowaway returns a self-signed certificate for the names and the validity period of replaced, and
// its PEM-encoded key. A service can start with it while its real key is lost, but no client trusts it.
func NewThrowaway(replaced *x509.Certificate) (cert *x509.Certificate, keyPEM []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	template := &x509.Certificate{
		SerialNumber: new(big.Int).SetBytes([]byte(throwawayPrefix + rand.Text()[:10])), // RFC 5280 allows 20 bytes
		Subject:      pkix.Name{CommonName: replaced.Subject.CommonName, Organization: []string{"omen-agent throwaway"}},
		DNSNames:     replaced.DNSNames,
		IPAddresses:  replaced.IPAddresses,
		NotBefore:    replaced.NotBefore,
		NotAfter:     replaced.NotAfter,
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  replaced.ExtKeyUsage,
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, err
	}
	cert, err = x509.ParseCertificate(certDER)
	return cert, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), err
}

// IsThrowawaySerial reports whether a serial number, in colon-separated hexadecimal, is that of a throwaway.
func IsThrowawaySerial(serial string) bool {
	return strings.HasPrefix(strings.ReplaceAll(serial, ":", ""), hex.EncodeToString([]byte(throwawayPrefix)))
}
