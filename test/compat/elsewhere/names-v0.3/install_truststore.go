// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	x509 "crypto/x509"
	truststore "funlab.casa/omen/install/truststore"
)

func _(x interface {
	Note(pending []string) error
	Pending() []string
}, y truststore.Journal) {
	y = x
	x = y
}

var _ func(truststore.Journal, []string) error = truststore.Journal.Note
var _ func(truststore.Journal) []string = truststore.Journal.Pending
var _ = truststore.Store{}

func _(v string) { x := truststore.Store{Root: v}; v = *same(&v, &x.Root) }
func _(v func(ctx context.Context, command []string) error) {
	x := truststore.Store{Run: v}
	v = *same(&v, &x.Run)
}

var _ func(truststore.Store, *x509.Certificate) string = truststore.Store.File
var _ func(truststore.Store, context.Context, []*x509.Certificate, truststore.Journal) error = truststore.Store.Keep
var _ func(truststore.Store) ([]*x509.Certificate, error) = truststore.Store.Roots
var _ func(truststore.Store, *x509.Certificate) error = truststore.Store.Verify
