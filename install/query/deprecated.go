// SPDX-License-Identifier: Apache-2.0

// Package query keeps the import path of an earlier release working.
//
// Deprecated: This package is an implementation detail of package install. It gets no new features.
package query

import (
	"context"
	"net/netip"

	"funlab.casa/omen/internal/util/sysquery"
)

// Run calls [sysquery.Run].
func Run(ctx context.Context, program string, args ...string) (string, error) {
	return sysquery.Run(ctx, program, args...)
}

// Names calls [sysquery.Getent].
func Names(ctx context.Context, database, name string) ([]string, error) {
	return sysquery.Getent(ctx, database, name)
}

// Addresses calls [sysquery.LookupHost].
func Addresses(ctx context.Context, host string) ([]netip.Addr, error) {
	return sysquery.LookupHost(ctx, host)
}
