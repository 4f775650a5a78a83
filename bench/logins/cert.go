// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"time"

	"funlab.casa/omen/bench/load"
)

// certMethod returns a login method that uses OpenBao's cert auth, with a separate certificate for
// each client. A tokenType of "default" yields service tokens.
func (s *server) certMethod(ctx context.Context, name, tokenType string, clients int) (load.Method, error) {
	ca, err := newCertificate("authority", nil)
	if err != nil {
		return load.Method{}, err
	}
	caPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Certificate[0]})
	err = s.write(ctx, "auth/cert/certs/"+name, map[string]any{"certificate": string(caPEM), "token_type": tokenType})
	if err != nil {
		return load.Method{}, err
	}
	conns := make([]*load.Client, clients)
	for i := range clients {
		clientCert, err := newCertificate(fmt.Sprintf("bench-%04d", i), ca)
		if err != nil {
			return load.Method{}, err
		}
		conns[i] = load.NewClient(s.leader.Address, s.roots, clientCert)
	}
	return load.Method{Name: name, Login: func(ctx context.Context, i int) error {
		return conns[i].Write(ctx, "auth/cert/login", map[string]any{"name": name}, nil)
	}}, nil
}

// newCertificate creates a key and a client certificate signed by issuer. If issuer is nil, it
// creates a self-signed CA instead.
func newCertificate(name string, issuer *tls.Certificate) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()),
		Subject:      pkix.Name{CommonName: name},
		NotBefore:    time.Now().Add(-time.Minute),
		NotAfter:     time.Now().Add(24 * time.Hour),
	}
	parent, signer := template, any(key)
	if issuer == nil {
		template.IsCA = true
		template.BasicConstraintsValid = true
		template.KeyUsage = x509.KeyUsageCertSign
	} else {
		parent, signer = issuer.Leaf, issuer.PrivateKey
		template.KeyUsage = x509.KeyUsageDigitalSignature
		template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}
