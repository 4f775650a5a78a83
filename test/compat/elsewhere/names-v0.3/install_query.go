// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	query "funlab.casa/omen/install/query"
	netip "net/netip"
)

var _ func(context.Context, string) ([]netip.Addr, error) = query.Addresses
var _ func(context.Context, string, string) ([]string, error) = query.Names
var _ func(context.Context, string, ...string) (string, error) = query.Run
