// SPDX-License-Identifier: Apache-2.0

package fleettest

import (
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/testutil/must"
)

// BreakPlugin replaces the plugin's binary and restarts OpenBao, which then does not load the
// plugin because its checksum differs. This affects every fleet on the server.
func (f *Fleet) BreakPlugin() {
	f.t.Helper()
	node := f.server.cluster.Nodes[0]
	must.OK(f.t, node.Stop())
	plugin := f.server.plugin
	plugin.Binary = filepath.Join(f.t.TempDir(), "other-build")
	must.OK(f.t, os.WriteFile(plugin.Binary, []byte("#!/bin/sh\nexit 1\n"), 0o700))
	_, err := node.InstallPlugin(plugin)
	must.OK(f.t, err)
	must.OK(f.t, node.Start(f.t.Context()))
}
