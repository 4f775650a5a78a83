// SPDX-License-Identifier: Apache-2.0

package fileset

import (
	"crypto/x509"
	"time"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/internal/util/safefs"
)

// Vouch is the former name of [VerifyChain].
//
// Deprecated: Use VerifyChain.
func Vouch(files []safefs.File, p *keypair.Pair, profile keylime.Profile, verifier keypair.ChainVerifier, now time.Time) error {
	return VerifyChain(files, p, profile, verifier, now)
}

// Public is the former name of [PublicFile].
//
// Deprecated: Use PublicFile.
func Public(name string, content []byte) safefs.File {
	return PublicFile(name, content)
}

// OtherCertificates is the former name of [CertificatesDiffer].
//
// Deprecated: Use CertificatesDiffer.
func OtherCertificates(before, after []safefs.File, name string) bool {
	return CertificatesDiffer(before, after, name)
}

// ApartFromClients is the former name of [HasSeparateClientCA].
//
// Deprecated: Use HasSeparateClientCA.
func ApartFromClients(files []safefs.File, leaf *x509.Certificate) bool {
	return HasSeparateClientCA(files, leaf)
}

// OtherFile is the former name of [FileDiffers].
//
// Deprecated: Use FileDiffers.
func OtherFile(current, previous []safefs.File, name string) bool {
	return FileDiffers(current, previous, name)
}

// PlainFits is the former name of [KeyMatches].
//
// Deprecated: Use KeyMatches.
func PlainFits(files []safefs.File, name string) bool {
	return KeyMatches(files, name)
}

// KeyPlace is the former name of [KeyLocation].
//
// Deprecated: Use KeyLocation.
func KeyPlace(files []safefs.File, name string) (location string, sealed []byte) {
	return KeyLocation(files, name)
}

// IsLaid is the former name of [IsLive].
//
// Deprecated: Use IsLive.
func IsLaid(files []safefs.File, name string) bool {
	return IsLive(files, name)
}

// FormOf is the former name of [DerivedFrom].
//
// Deprecated: Use DerivedFrom.
func FormOf(files []safefs.File, name string) (certificate string, found bool) {
	return DerivedFrom(files, name)
}

// WithoutForms is the former name of [WithoutDerived].
//
// Deprecated: Use WithoutDerived.
func WithoutForms(files []safefs.File) []safefs.File {
	return WithoutDerived(files)
}

// FormsFit is the former name of [DerivedKeyFilesMatch].
//
// Deprecated: Use DerivedKeyFilesMatch.
func FormsFit(root string, files []safefs.File, name string) bool {
	return DerivedKeyFilesMatch(root, files, name)
}

// KeyForms is the former name of [DeriveKeyFiles].
//
// Deprecated: Use DeriveKeyFiles.
func KeyForms(root string, files []safefs.File, key safefs.File) ([]safefs.File, error) {
	return DeriveKeyFiles(root, files, key)
}

// Rank is the former name of [InstallOrder].
//
// Deprecated: Use InstallOrder.
func Rank(files []safefs.File, name string) int {
	return InstallOrder(files, name)
}
