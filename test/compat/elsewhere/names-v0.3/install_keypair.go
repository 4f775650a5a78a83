// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	crypto "crypto"
	x509 "crypto/x509"
	pem "encoding/pem"
	fmt "fmt"
	keypair "funlab.casa/omen/install/keypair"
	io "io"
	slog "log/slog"
	time "time"
)

func _(x *keypair.Authorities) { _ = (*map[string]*x509.CertPool)(x) }

var _ func(keypair.Authorities, *keypair.Pair, []*x509.Certificate, x509.ExtKeyUsage, time.Time) error = keypair.Authorities.Vouch
var _ func([]*x509.Certificate) []byte = keypair.Bundle
var _ func([]*x509.Certificate) []byte = keypair.EncodeCertificates
var _ *error = &keypair.ErrNoTPM
var _ func(*x509.Certificate) bool = keypair.IsRoot
var _ func(*x509.Certificate, []*x509.Certificate) []*x509.Certificate = keypair.IssuersOf

func _(x *keypair.KeyPEM) { _ = (*[]byte)(x) }

var _ func(keypair.KeyPEM, fmt.State, rune) = keypair.KeyPEM.Format
var _ func(keypair.KeyPEM) string = keypair.KeyPEM.GoString
var _ func(keypair.KeyPEM) slog.Value = keypair.KeyPEM.LogValue
var _ func(keypair.KeyPEM) ([]byte, error) = keypair.KeyPEM.MarshalText
var _ func(keypair.KeyPEM) string = keypair.KeyPEM.String

func _() { x := keypair.MaxFile; var _ *int = &x }

var _ = keypair.Pair{}

func _(v []*x509.Certificate) { x := keypair.Pair{Chain: v}; v = *same(&v, &x.Chain) }
func _(v crypto.Signer)       { x := keypair.Pair{Signer: v}; v = *same(&v, &x.Signer) }
func _(v []byte)              { x := keypair.Pair{Key: v}; v = *same(&v, &x.Key) }

var _ func(*keypair.Pair) []byte = (*keypair.Pair).ChainPEM
var _ func(*keypair.Pair) *x509.Certificate = (*keypair.Pair).Leaf
var _ func([]byte, []byte) (*keypair.Pair, error) = keypair.Parse
var _ func([]byte) ([]*x509.Certificate, error) = keypair.ParseCertificates
var _ func([]byte) (crypto.Signer, *pem.Block, error) = keypair.ParseKey
var _ = keypair.Resident{}
var _ func(*keypair.Resident, context.Context, keypair.SignFunc) = (*keypair.Resident).Lend
var _ func(*keypair.Resident) crypto.PublicKey = (*keypair.Resident).Public
var _ func(*keypair.Resident, io.Reader, []byte, crypto.SignerOpts) ([]byte, error) = (*keypair.Resident).Sign

func _(x *keypair.SignFunc) {
	_ = (*func(ctx context.Context, key []byte, digest []byte) (signature []byte, err error))(x)
}
