// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	x509 "crypto/x509"
	beneath "funlab.casa/omen/install/beneath"
	fileset "funlab.casa/omen/install/fileset"
	keylime "funlab.casa/omen/install/keylime"
	keypair "funlab.casa/omen/install/keypair"
	time "time"
)

var _ func([]beneath.File, *x509.Certificate) bool = fileset.ApartFromClients
var _ func([]beneath.File, string) ([]*x509.Certificate, error) = fileset.Certificates
var _ *error = &fileset.ErrNoPlainKey
var _ map[fileset.Files]bool
var _ = fileset.Files{}

func _(v string) { x := fileset.Files{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v string) { x := fileset.Files{Key: v}; v = *same(&v, &x.Key) }
func _(v string) { x := fileset.Files{Combined: v}; v = *same(&v, &x.Combined) }
func _(v string) { x := fileset.Files{Leaf: v}; v = *same(&v, &x.Leaf) }
func _(v string) { x := fileset.Files{Intermediates: v}; v = *same(&v, &x.Intermediates) }
func _(v string) { x := fileset.Files{CA: v}; v = *same(&v, &x.CA) }
func _(v string) { x := fileset.Files{PKCS12: v}; v = *same(&v, &x.PKCS12) }
func _(v string) { x := fileset.Files{PasswordFile: v}; v = *same(&v, &x.PasswordFile) }
func _(v string) { x := fileset.Files{Owner: v}; v = *same(&v, &x.Owner) }
func _(v uint32) { x := fileset.Files{KeyMode: v}; v = *same(&v, &x.KeyMode) }
func _(v bool)   { x := fileset.Files{Alone: v}; v = *same(&v, &x.Alone) }

var _ func(fileset.Files, string, beneath.File, []byte, []byte) ([]beneath.File, error) = fileset.Files.Make
var _ func([]beneath.File, string) (beneath.File, bool) = fileset.Find
var _ func([]beneath.File, string) (string, bool) = fileset.FormOf
var _ func(string, []beneath.File, string) bool = fileset.FormsFit

func _() { x := fileset.FormsSuffix; var _ *string = &x }

var _ = map[bool]string{fileset.FormsSuffix == ".forms": "as it was", false: "another value"}
var _ func([]beneath.File, []beneath.File) bool = fileset.HasAll
var _ func([]beneath.File, string) bool = fileset.IsLaid
var _ func(string) bool = fileset.IsName
var _ func([]beneath.File, string) bool = fileset.IsSealed
var _ func(string, []beneath.File, beneath.File) ([]beneath.File, error) = fileset.KeyForms

func _() { x := fileset.KeyInFile; var _ *string = &x }

var _ = map[bool]string{fileset.KeyInFile == "file": "as it was", false: "another value"}

func _() { x := fileset.KeyInTPM; var _ *string = &x }

var _ = map[bool]string{fileset.KeyInTPM == "tpm": "as it was", false: "another value"}

func _() { x := fileset.KeyMode; var _ *int = &x }

var _ func([]beneath.File, string) (string, []byte) = fileset.KeyPlace

func _() { x := fileset.KeySealed; var _ *string = &x }

var _ = map[bool]string{fileset.KeySealed == "sealed": "as it was", false: "another value"}
var _ func([]beneath.File, string) uint32 = fileset.ModeOfKey

func _(x *fileset.Opener) {
	_ = (*func(ctx context.Context, text []byte, leaf *x509.Certificate) (keypair.KeyPEM, error))(x)
}

var _ func([]beneath.File, []beneath.File, string) bool = fileset.OtherCertificates
var _ func([]beneath.File, []beneath.File, string) bool = fileset.OtherFile
var _ func([]beneath.File, string) (*keypair.Pair, bool, error) = fileset.Pair
var _ func([]beneath.File, string) bool = fileset.PlainFits
var _ func(string, []byte) beneath.File = fileset.Public
var _ func([]beneath.File, string) int = fileset.Rank

func _() { x := fileset.SealedSuffix; var _ *string = &x }

var _ = map[bool]string{fileset.SealedSuffix == ".sealed": "as it was", false: "another value"}
var _ func(context.Context, []beneath.File, beneath.File, fileset.Opener) (keypair.KeyPEM, error) = fileset.Unseal
var _ func([]beneath.File, *keypair.Pair, keylime.Profile, keypair.Authorities, time.Time) error = fileset.Vouch
var _ func([]beneath.File) []beneath.File = fileset.WithoutForms
