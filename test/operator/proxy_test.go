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
	caPEM := must.Get(os.ReadFile(os.Getenv("BAO_CACERT")))(t)
	return must.Get(proxy.Forward(os.Getenv("BAO_ADDR"), caPEM))(t)
}

// runThroughProxy runs a shell command whose BAO_ADDR points to handler, served over TLS with a
// separate CA.
func runThroughProxy(t *testing.T, handler http.Handler, command string) *result {
	t.Helper()
	front := proxy.ServeTLS(t, handler)
	defer front.Close()
	return runShell(t, fmt.Sprintf("export BAO_ADDR=%s BAO_CACERT=%s; %s", front.URL, front.CAFile, command))
}

// denyingProxy forwards requests to OpenBao, but denies those for path.
func denyingProxy(t *testing.T, path string) http.Handler {
	t.Helper()
	bao := openBaoProxy(t)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/"+path {
			http.Error(w, `{"errors":["permission denied"]}`, http.StatusForbidden)
			return
		}
		bao.ServeHTTP(w, r)
	})
}
