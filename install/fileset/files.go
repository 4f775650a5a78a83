// SPDX-License-Identifier: Apache-2.0

// Package fileset knows what the files of one set are: NAME.crt and NAME.key are the
// pair of a certificate, NAME.sealed is what its key comes back from, NAME.forms names
// the further forms that it has (one file for both, PKCS#12), and the bundles of
// install/keylime are the CAs. It finds, judges and compares them, and makes forms.
//
// A set is files in memory here, read or not yet written: the package never writes to
// the disk, reads nothing from it but the password of a PKCS#12 file, and never knows
// which set is current.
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

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/tss2"
)

// Modes of the files of a set.
const (
	certMode = 0o644
	KeyMode  = 0o600
)

// IsName reports that a certificate can have this name.
func IsName(name string) bool { return record.IsName(name) }

// Find picks one file out of a set.
func Find(files []safefs.File, name string) (safefs.File, bool) {
	i := slices.IndexFunc(files, func(f safefs.File) bool { return f.Name == name })
	if i < 0 {
		return safefs.File{}, false
	}
	return files[i], true
}

// Pair reads a pair out of a set.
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

// Vouch refuses a pair that does not reach a root of its own set's CA file.
func Vouch(files []safefs.File, p *keypair.Pair, profile keylime.Profile, verifier keypair.Authorities, now time.Time) error {
	bundle, ok := Find(files, profile.OwnBundle())
	if !ok {
		bundle, _ = Find(files, keylime.BundleFile)
	}
	ca, err := keypair.ParseCertificates(bundle.Content)
	if err != nil {
		return err
	}
	return verifier.Vouch(p, ca, profile.Usage, now)
}

// Certificates reads the certificates in a file of a set; none where it has no such file.
func Certificates(files []safefs.File, name string) ([]*x509.Certificate, error) {
	file, _ := Find(files, name)
	certificates, err := keypair.ParseCertificates(file.Content)
	if err != nil {
		return nil, fmt.Errorf("%s of the set before: %w", name, err)
	}
	return certificates, nil
}

// Public is a file of the set that everybody may read.
func Public(name string, content []byte) safefs.File {
	return safefs.File{Name: name, Mode: certMode, UID: os.Geteuid(), GID: os.Getegid(), Content: content}
}

// OtherCertificates reports whether a CA file has other certificates than before, in any order.
func OtherCertificates(before, after []safefs.File, name string) bool {
	sortedCertificates := func(after []safefs.File) ([]*x509.Certificate, error) {
		list, err := Certificates(after, name)
		slices.SortFunc(list, func(a, b *x509.Certificate) int { return bytes.Compare(a.Raw, b.Raw) })
		return list, err
	}
	old, oldErr := sortedCertificates(before)
	current, err := sortedCertificates(after)
	return errors.Join(oldErr, err) != nil || !slices.EqualFunc(old, current, (*x509.Certificate).Equal)
}

// ApartFromClients reports that clients have another CA than a server's own certificate.
func ApartFromClients(files []safefs.File, leaf *x509.Certificate) bool {
	clientCAs, err := Certificates(files, keylime.ClientsBundleFile)
	return err == nil && len(clientCAs) > 0 && len(keypair.IssuersOf(leaf, clientCAs)) == 0
}

// OtherFile reports that a file has other content in the two sets, or is in one only.
func OtherFile(current, previous []safefs.File, name string) bool {
	a, inCurrent := Find(current, name)
	b, inPrevious := Find(previous, name)
	return inCurrent != inPrevious || !bytes.Equal(a.Content, b.Content)
}

// HasAll reports that a copy has every one of the files, with the same content.
func HasAll(superset, files []safefs.File) bool {
	return !slices.ContainsFunc(files, func(f safefs.File) bool {
		match, ok := Find(superset, f.Name)
		return !ok || !bytes.Equal(match.Content, f.Content)
	})
}

// Where the private half of an installed key is.
const (
	KeyInFile = "file"   // in a file on the disk
	KeySealed = "sealed" // sealed on the disk, plain on a tmpfs
	KeyInTPM  = "tpm"    // in the TPM; the file is what it loads the key from
)

// SealedSuffix marks the file that a key comes back from. Beside NAME.sealed, NAME.key is a
// link to the plain key on a tmpfs. The owner of the key has both.
const SealedSuffix = ".sealed"

// ErrNoPlainKey means that a sealed key has not been given out since the boot.
var ErrNoPlainKey = errors.New("the key is sealed")

// IsSealed says whether a set keeps this file on a tmpfs.
func IsSealed(files []safefs.File, name string) bool {
	base, isKey := strings.CutSuffix(name, ".key")
	if certificate, f, isDerived := findDerived(files, name); isDerived {
		base, isKey = certificate, f.containsKey()
	}
	_, sealed := Find(files, base+SealedSuffix)
	return isKey && sealed
}

// Opener gives the private key back that was sealed as text, for a leaf.
type Opener func(ctx context.Context, text []byte, leaf *x509.Certificate) (keypair.KeyPEM, error)

// PlainFits reports that the plain key of a certificate is there and is its key.
func PlainFits(files []safefs.File, name string) bool {
	_, found, err := Pair(files, name)
	return found && err == nil
}

// Unseal opens one sealed key, and judges certificate and key.
func Unseal(ctx context.Context, files []safefs.File, sealed safefs.File, open Opener) (keypair.KeyPEM, error) {
	certificate, _ := Find(files, strings.TrimSuffix(sealed.Name, SealedSuffix)+".crt")
	chain, err := keypair.ParseCertificates(certificate.Content)
	if err == nil && len(chain) == 0 {
		err = errors.New("no certificate beside the sealed key")
	}
	if err != nil {
		return nil, err
	}
	if now := time.Now(); now.After(chain[0].NotAfter) {
		return nil, fmt.Errorf("its certificate expired %s", chain[0].NotAfter.Format(time.RFC3339))
	}
	if open == nil {
		return nil, errhint.Errorf("omen-agent unseal puts it where the service reads it", "%w", ErrNoPlainKey)
	}
	key, err := open(ctx, sealed.Content, chain[0])
	if err != nil {
		return nil, err
	}
	_, err = keypair.Parse(certificate.Content, key)
	return key, err
}

// KeyPlace says where the key of a certificate is, "" for none, with the text of a sealed one.
func KeyPlace(files []safefs.File, name string) (location string, sealed []byte) {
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
