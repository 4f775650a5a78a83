// SPDX-License-Identifier: Apache-2.0

// Command openbao-plugin-auth-tpm is the OpenBao plugin binary for the auth method of type tpm.
// OpenBao starts it, and it is not meant to be run by hand. The implementation is in package
// plugin.
package main

import (
	"os"

	"github.com/hashicorp/go-hclog"

	"funlab.casa/omen/internal/util/buildinfo"
	"funlab.casa/omen/plugin"
)

func main() {
	if plugin.Version == buildinfo.Development { // the linker did not set a version
		plugin.Version = buildinfo.Version(buildinfo.Unset)
	}
	// Log everything, because OpenBao filters by its own log level.
	log := hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: os.Stderr, JSONFormat: true})
	if err := plugin.Serve(log); err != nil {
		log.Error("plugin stopped", "error", err)
		os.Exit(1)
	}
}
