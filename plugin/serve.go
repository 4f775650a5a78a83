// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"github.com/hashicorp/go-hclog"

	"funlab.casa/omen/internal/util/pluginserver"
)

// Serve handles calls from the OpenBao server that started this process, until the server stops the
// plugin. It replaces the SDK's ServeMultiplex, which needs more gRPC round trips for each login.
func Serve(log hclog.Logger) error {
	return pluginserver.Serve(log, NewFactory(), isLoginPath)
}
