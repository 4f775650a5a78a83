// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"net/http"
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
)

// openBaoProxy returns a handler that forwards requests to the server at $BAO_ADDR.
func openBaoProxy(t *testing.T) http.Handler {
	t.Helper()
	caPEM := must.Get(os.ReadFile(getenv(t, "BAO_CACERT")))(t)
	return must.Get(proxy.Forward(getenv(t, "BAO_ADDR"), caPEM))(t)
}

// runThroughProxy runs a shell command whose BAO_ADDR points to handler, served over TLS with a
// separate CA.
func runThroughProxy(t *testing.T, handler http.Handler, command string) *result {
	t.Helper()
	front := proxy.ServeTLS(t, handler)
	defer front.Close()
	return runShell(t, fmt.Sprintf("export BAO_ADDR=%s BAO_CACERT=%s; %s", front.URL, front.CAFile, command))
}
