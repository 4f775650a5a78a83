// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"time"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/termsafe"
)

// ExportedCertificate is an installed certificate with its private key, for passing to another
// program.
type ExportedCertificate struct {
	Leaf  *x509.Certificate
	Chain [][]byte // DER-encoded leaf and intermediates, without the root
	Key   KeyPEM   // private key in PKCS#8 format
	Roots [][]byte // DER-encoded self-signed root certificates
}

// Export returns a certificate of the current generation together with its key. It takes no lock.
// The generation must be verified. The certificate must be valid now, and neither its files nor the
// CA files may be damaged. The key must match the certificate, must be unsealed, and must not be
// resident in the TPM.
func (i *Installer) Export(certificate string) (*ExportedCertificate, error) {
	hs := newHostState(i)
	defer hs.close()
	if err := hs.readInstalled(); err != nil {
		return nil, err
	}
	exported, err := exportCertificate(hs.current, certificate)
	if err != nil {
		return nil, err
	}
	// Check the state last, because the generation may have been rolled back while it was being
	// read.
	current, err := i.Current()
	switch {
	case err != nil:
		return nil, err
	case current.Unproven || current.Reloading != nil || current.Generation != hs.current.number:
		return nil, ErrUnverified
	case damageError(certificate, current.Damage) != nil:
		return nil, fmt.Errorf("generation %d was changed by another program", current.Generation)
	}
	return exported, nil
}

func exportCertificate(snap snapshot, certificate string) (*ExportedCertificate, error) {
	pair, err := snap.keyPair(certificate)
	if err != nil {
		return nil, err
	}
	if err := checkValidAt(pair.Leaf(), time.Now()); err != nil {
		return nil, fmt.Errorf("certificate %s %w", certificate, err)
	}
	if _, resident := pair.Signer.(*keypair.TPMSigner); resident {
		return nil, ErrKeyInTPM
	}
	der, err := x509.MarshalPKCS8PrivateKey(pair.Signer)
	if err != nil {
		return nil, errors.New("the key cannot be encoded as PKCS#8")
	}
	authorities, err := keypair.ParseCertificates(snap.bundle())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", keylime.BundleFile, err)
	}
	roots := rawCertificates(rootCertificates(authorities))
	if len(roots) == 0 {
		return nil, fmt.Errorf("%s contains no root certificate", keylime.BundleFile)
	}
	key := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	return &ExportedCertificate{Leaf: pair.Leaf(), Chain: rawCertificates(pair.Chain), Key: key, Roots: roots}, nil
}

func checkValidAt(leaf *x509.Certificate, now time.Time) error {
	switch {
	case now.After(leaf.NotAfter):
		return fmt.Errorf("expired at %s", termsafe.Time(leaf.NotAfter))
	case now.Before(leaf.NotBefore):
		return fmt.Errorf("is not valid before %s", termsafe.Time(leaf.NotBefore))
	}
	return nil
}

func rawCertificates(certificates []*x509.Certificate) (raw [][]byte) {
	for _, cert := range certificates {
		raw = append(raw, cert.Raw)
	}
	return raw
}
