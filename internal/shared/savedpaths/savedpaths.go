// SPDX-License-Identifier: Apache-2.0

// Package savedpaths has the paths that one part of Omen writes, and the backup reads. A missing path is no error
// for the backup, so a path that was renamed in only one place would silently empty a part of it.
package savedpaths

import "funlab.casa/omen/internal/system/unitfile"

// omen-agent's state names the machine's host.
const (
	AgentStateDir   = unitfile.StateDir + "/state"
	AgentStatusName = "status.json" // in AgentStateDir
)

// These files tell the tenant's host which programs a package or an image has.
const (
	// PackageSources holds the apt sources that hosts use besides those of the tenant's host.
	PackageSources = "/etc/omen-agent/package-sources.d"
	PackageCache   = "/var/lib/omen-agent-packages"
	PackageRecords = "packages" // in PackageCache
	// Checksums holds the checksums of the Keylime agent's image, until a runtime policy needs them.
	Checksums = "/var/lib/omen-checksums"
)
