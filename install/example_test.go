// SPDX-License-Identifier: Apache-2.0

package install_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"funlab.casa/omen/install"
)

// This example installs a certificate and then renews it. It works in a temporary root directory,
// and has to run as root because the installer sets the owners of files.
func ExampleDeliver() {
	root := check(os.MkdirTemp("", "omen-example-"))
	defer os.RemoveAll(root)
	for _, dir := range []string{"etc/web", "var/lib"} {
		if err := os.MkdirAll(filepath.Join(root, dir), 0o755); err != nil {
			log.Panic(err)
		}
	}

	installer := &install.Installer{
		Root: root,
		Set:  install.Set{Name: "web", Folder: "/etc/web/tls"},
	}
	for range 2 {
		chain, key, ca := issueCertificate("web.example.test")
		// To restart and probe a service as well, set the item's Service field.
		item := install.Item{
			Name:    "web",
			Profile: install.General,
			Usage:   x509.ExtKeyUsageServerAuth,
			Chain:   chain,
			Key:     key,
			CA:      ca,
		}
		orders := []install.Order{{Installer: installer, Items: []install.Item{item}}}
		deliveries := check(install.Deliver(context.Background(), orders, func(install.Stage) {}))

		// Each order succeeds or fails on its own.
		delivery := deliveries[0]
		if delivery.Err != nil {
			log.Panic(delivery.Err)
		}
		fmt.Printf("generation %d: %s\n", delivery.Generation, delivery.Certificates[0].CommonName)
	}

	for _, entry := range check(os.ReadDir(filepath.Join(root, "etc/web/tls"))) {
		fmt.Println(check(entry.Info()).Mode(), entry.Name())
	}
	// Output:
	// generation 1: web.example.test
	// generation 2: web.example.test
	// -rw-r--r-- ca.crt
	// -rw-r--r-- web.crt
	// -rw------- web.key
}

// issueCertificate creates a throwaway CA and issues a server certificate from it. All results are
// PEM-encoded.
func issueCertificate(name string) (chain, key, ca []byte) {
	notBefore := time.Now().Add(-time.Minute)
	notAfter := time.Now().Add(time.Hour)

	caKey := check(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	caTemplate := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "Example root CA"},
		NotBefore:             notBefore,
		NotAfter:              notAfter,
		KeyUsage:              x509.KeyUsageCertSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	caDER := check(x509.CreateCertificate(rand.Reader, caTemplate, caTemplate, caKey.Public(), caKey))

	leafKey := check(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	leafTemplate := &x509.Certificate{
		Subject:     pkix.Name{CommonName: name},
		DNSNames:    []string{name},
		NotBefore:   notBefore,
		NotAfter:    notAfter,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	leafDER := check(x509.CreateCertificate(rand.Reader, leafTemplate, caTemplate, leafKey.Public(), caKey))
	keyDER := check(x509.MarshalPKCS8PrivateKey(leafKey))

	chain = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: leafDER})
	key = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	ca = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: caDER})
	return chain, key, ca
}

// check returns value, or panics if err is not nil.
func check[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}
