// SPDX-License-Identifier: Apache-2.0

//go:build long

package ekservice

import (
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/tpmsim"
)

// The test points tpm2_getekcertificate at a local server, which records the requested file name.
func TestAddressesMatchTPM2Tools(t *testing.T) {
	var requested atomic.Value
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requested.Store(path.Base(r.RequestURI))
		http.NotFound(w, r)
	}))
	defer server.Close()
	tcti := "--tcti=swtpm:path=" + tpmsim.Start(t).Socket() // the tool needs a TPM even with --offline
	for _, name := range []string{"intel-rsa", "intel-p256"} {
		key, err := x509.ParsePKIXPublicKey(readPEM(t, "testdata/"+name+".pem"))
		must.OK(t, err)
		public, err := attest.EKPublic(key)
		must.OK(t, err)
		file := filepath.Join(t.TempDir(), "ek.pub")
		must.OK(t, os.WriteFile(file, tpm2.Marshal(tpm2.New2B(*public)), 0o600))
		requested.Store("")
		tool := exec.CommandContext(t.Context(), "tpm2_getekcertificate", tcti, "--offline", "--ek-public", file, server.URL)
		tool.Env = []string{} // clear the environment so that no proxy is used
		output, err := tool.CombinedOutput()
		if got := path.Base(newRequest(t, "INTC", name).URL()); got != requested.Load() {
			t.Errorf("%s: %s, but tpm2-tools requests %q (%v)\n%s", name, got, requested.Load(), err, output)
		}
	}
}
