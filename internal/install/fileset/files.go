// SPDX-License-Identifier: Apache-2.0

// Package fileset finds, validates and compares the files of a certificate set, which are installed
// together. A set contains:
//
//   - NAME.crt and NAME.key, a certificate and its private key.
//   - NAME.sealed, the TPM-sealed key, if the key is sealed.
//   - Derived files, which hold the same certificate in other formats, such as a combined PEM file
//     or PKCS#12. NAME.forms is their index.
//   - The CA bundles whose names are defined in package keylime.
//
// Start with [Pair], which parses a certificate and its key, and [Files.Make], which generates the
// derived files.
//
// The package works on sets in memory. It never writes to disk, reads only the password file for
// PKCS#12, and does not know which set is current.
package fileset

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/tss2"
)

// File modes of certificates and private keys.
const (
	certMode = 0o644
	KeyMode  = 0o600
)

// IsName reports whether name is a valid certificate name.
func IsName(name string) bool { return record.IsName(name) }

// Find returns the file with the given name, and reports whether the certificate set contains it.
func Find(files []safefs.File, name string) (safefs.File, bool) {
	i := slices.IndexFunc(files, func(f safefs.File) bool { return f.Name == name })
	if i < 0 {
		return safefs.File{}, false
	}
	return files[i], true
}

// Pair parses the named certificate and its key. It returns false and no error if either file is
// missing, and [ErrNoPlainKey] if the key has not been unsealed.
func Pair(files []safefs.File, name string) (*keypair.Pair, bool, error) {
	certificate, hasCert := Find(files, name+".crt")
	key, hasKey := Find(files, name+".key")
	if !hasCert || !hasKey {
		return nil, false, nil
	}
	if len(key.Content) == 0 && IsSealed(files, key.Name) {
		return nil, false, errhint.Errorf("omen-agent unseal", "certificate %s: %w", name, ErrNoPlainKey)
	}
	pair, err := keypair.Parse(certificate.Content, key.Content)
	if err != nil {
		return nil, false, fmt.Errorf("certificate %s: %w", name, err)
	}
	return pair, true, nil
}

// VerifyChain returns an error unless the pair chains to a root in the certificate set's own CA
// bundle.
func VerifyChain(files []safefs.File, p *keypair.Pair, profile keylime.Profile, verifier keypair.ChainVerifier, now time.Time) error {
	bundle, ok := Find(files, profile.OwnBundle())
	if !ok {
		bundle, _ = Find(files, keylime.BundleFile)
	}
	ca, err := keypair.ParseCertificates(bundle.Content)
	if err != nil {
		return err
	}
	return verifier.Verify(p, ca, profile.Usage, now)
}

// Certificates parses the certificates in the named file. It returns an empty list if the
// certificate set has no such file.
func Certificates(files []safefs.File, name string) ([]*x509.Certificate, error) {
	file, _ := Find(files, name)
	certificates, err := keypair.ParseCertificates(file.Content)
	if err != nil {
		return nil, fmt.Errorf("%s of the previous generation: %w", name, err)
	}
	return certificates, nil
}

// PublicFile returns a world-readable file that is owned by the current user.
func PublicFile(name string, content []byte) safefs.File {
	return safefs.File{Name: name, Mode: certMode, UID: os.Geteuid(), GID: os.Getegid(), Content: content}
}

// CertificatesDiffer reports whether the named CA file contains different certificates in the two
// certificate sets, ignoring their order. A file that cannot be parsed counts as different.
func CertificatesDiffer(before, after []safefs.File, name string) bool {
	sortedCertificates := func(after []safefs.File) ([]*x509.Certificate, error) {
		list, err := Certificates(after, name)
		slices.SortFunc(list, func(a, b *x509.Certificate) int { return bytes.Compare(a.Raw, b.Raw) })
		return list, err
	}
	beforeCerts, oldErr := sortedCertificates(before)
	afterCerts, err := sortedCertificates(after)
	return oldErr != nil || err != nil || !slices.EqualFunc(beforeCerts, afterCerts, (*x509.Certificate).Equal)
}

// HasSeparateClientCA reports whether the certificate set has client CAs that are distinct from the
// issuers of leaf, which is a server certificate.
func HasSeparateClientCA(files []safefs.File, leaf *x509.Certificate) bool {
	clientCAs, err := Certificates(files, keylime.ClientsBundleFile)
	return err == nil && len(clientCAs) > 0 && len(keypair.IssuersOf(leaf, clientCAs)) == 0
}

// FileDiffers reports whether the named file has different content in the two certificate sets, or
// exists in only one of them.
func FileDiffers(current, previous []safefs.File, name string) bool {
	a, inCurrent := Find(current, name)
	b, inPrevious := Find(previous, name)
	return inCurrent != inPrevious || !bytes.Equal(a.Content, b.Content)
}

// HasAll reports whether superset contains every file in files, with the same content.
func HasAll(superset, files []safefs.File) bool {
	return !slices.ContainsFunc(files, func(f safefs.File) bool {
		match, ok := Find(superset, f.Name)
		return !ok || !bytes.Equal(match.Content, f.Content)
	})
}

// The locations of an installed private key, as returned by [KeyLocation].
const (
	KeyInFile = "file"   // in a plaintext file on disk
	KeySealed = "sealed" // sealed on disk, in plaintext on a tmpfs
	KeyInTPM  = "tpm"    // in the TPM, which loads it from the key file
)

// SealedSuffix is the suffix of a TPM-sealed key file. If NAME.sealed exists, NAME.key is a symlink
// to the plaintext key on a tmpfs. Both files have the same owner.
const SealedSuffix = ".sealed"

// ErrNoPlainKey means that a sealed key has not been unsealed since the last boot.
var ErrNoPlainKey = errors.New("the key is sealed")

// IsSealed reports whether the named file contains the plaintext of a sealed key, and must
// therefore be stored on a tmpfs.
func IsSealed(files []safefs.File, name string) bool {
	base, isKey := strings.CutSuffix(name, ".key")
	if certificate, f, isDerived := findDerived(files, name); isDerived {
		base = certificate
		isKey = f.containsKey()
	}
	_, sealed := Find(files, base+SealedSuffix)
	return isKey && sealed
}

// An Opener unseals the private key of leaf. text is the content of the sealed key file.
type Opener func(ctx context.Context, text []byte, leaf *x509.Certificate) (keypair.KeyPEM, error)

// KeyMatches reports whether the plaintext key of the named certificate is present and matches the
// certificate.
func KeyMatches(files []safefs.File, name string) bool {
	_, found, err := Pair(files, name)
	return found && err == nil
}

// Unseal unseals a key and verifies that it matches its certificate. The certificate may have
// expired, because a service that starts with it can still serve other sites.
func Unseal(ctx context.Context, files []safefs.File, sealed safefs.File, open Opener) (keypair.KeyPEM, error) {
	certificate, _ := Find(files, strings.TrimSuffix(sealed.Name, SealedSuffix)+".crt")
	chain, err := keypair.ParseCertificates(certificate.Content)
	if err != nil {
		return nil, err
	}
	if len(chain) == 0 {
		return nil, errors.New("the sealed key has no certificate")
	}
	if open == nil {
		return nil, errhint.Errorf(`run "omen-agent unseal" to make the key available to the service`, "%w", ErrNoPlainKey)
	}
	key, err := open(ctx, sealed.Content, chain[0])
	if err != nil {
		return nil, err
	}
	_, err = keypair.Parse(certificate.Content, key)
	return key, err
}

// KeyLocation returns where the key of the named certificate is stored, or "" if the certificate
// set has no key for it. For a sealed key, it also returns the content of the sealed file.
func KeyLocation(files []safefs.File, name string) (location string, sealed []byte) {
	sealedFile, isSealed := Find(files, name+SealedSuffix)
	key, hasKey := Find(files, name+".key")
	switch {
	case isSealed:
		return KeySealed, sealedFile.Content
	case !hasKey:
		return "", nil
	case tss2.Is(key.Content):
		return KeyInTPM, nil
	}
	return KeyInFile, nil
}
