// SPDX-License-Identifier: Apache-2.0

// Command openbao-plugin-auth-tpm serves package plugin to OpenBao as the auth
// method of type tpm. OpenBao starts it; it does nothing by itself.
package main

import (
	"os"

	"github.com/hashicorp/go-hclog"

	"funlab.casa/omen/internal/util/buildinfo"
	"funlab.casa/omen/plugin"
)

func main() {
	if plugin.Version == buildinfo.Development { // the linker did not set it
		plugin.Version = buildinfo.Version(buildinfo.Unsaid)
	}
	// The server filters by its own log level.
	log := hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: os.Stderr, JSONFormat: true})
	if err := plugin.Serve(log); err != nil {
		log.Error("plugin stopped", "error", err)
		os.Exit(1)
	}
}
