// SPDX-License-Identifier: Apache-2.0

package main

import "funlab.casa/omen/internal/host/packagecache"

type fetchPackagesCommand struct{}

// Run downloads the packages that the daemon has requested, and stores the digests of their programs.
func (*fetchPackagesCommand) Run(inv *invocation) error {
	return packagecache.Fetcher{Root: "/", Log: inv.log}.Run(inv.ctx)
}
