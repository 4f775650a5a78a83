// SPDX-License-Identifier: Apache-2.0

package truststore

import (
	"context"
	"crypto/x509"
)

// Keep is the former name of [Store.Sync].
//
// Deprecated: Use Sync.
func (s Store) Keep(ctx context.Context, roots []*x509.Certificate, journal Journal) error {
	return s.Sync(ctx, roots, journal)
}
