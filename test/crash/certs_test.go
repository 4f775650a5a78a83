// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

// issueLeaf issues a certificate for a new key. It returns the key as PEM.
func issueLeaf(t *testing.T, ca *testca.CA, name string, usages ...x509.ExtKeyUsage) (leaf *x509.Certificate, key string) {
	t.Helper()
	chain, keyPEM := ca.Issue(t, testca.LeafOptions{Name: name + ".keylime.test", Usages: usages, IPs: []string{"127.0.0.1"}, NotAfter: time.Now().Add(12 * time.Hour)})
	block, _ := pem.Decode(chain)
	leaf, err := x509.ParseCertificate(block.Bytes)
	must.OK(t, err)
	return leaf, string(keyPEM)
}

func encodePEM(certificates ...*x509.Certificate) string {
	var data []byte
	for _, certificate := range certificates {
		data = append(data, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw})...)
	}
	return string(data)
}

// parseBundle splits a PEM bundle into pools of root and intermediate certificates.
func parseBundle(bundlePEM string) (roots, intermediates *x509.CertPool, err error) {
	roots, intermediates = x509.NewCertPool(), x509.NewCertPool()
	for block, rest := pem.Decode([]byte(bundlePEM)); block != nil; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, nil, err
		}
		if bytes.Equal(certificate.RawIssuer, certificate.RawSubject) {
			roots.AddCert(certificate)
		} else {
			intermediates.AddCert(certificate)
		}
	}
	return roots, intermediates, nil
}

// checkServedCertificate returns an error unless the TLS server at addr presents want.
func checkServedCertificate(addr string, want *x509.Certificate) error {
	conn, err := tls.Dial("tcp", addr, &tls.Config{
		MinVersion: tls.VersionTLS12, InsecureSkipVerify: true, // VerifyConnection compares the certificate
		VerifyConnection: func(state tls.ConnectionState) error {
			if !state.PeerCertificates[0].Equal(want) {
				return errors.New("the server presents a different certificate")
			}
			return nil
		},
	})
	if err != nil {
		return err
	}
	return conn.Close()
}
