// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
)

func TestJoinAddressIncludesNonDefaultMount(t *testing.T) {
	for _, tc := range []struct{ address, namespace, auth, want string }{
		{"https://bao.example.test:8200", "", "auth/tpm", "https://bao.example.test:8200"},
		{"https://bao.example.test:8200/", "", "auth/fleet/tpm", "https://bao.example.test:8200/v1/auth/fleet/tpm"},
		{"https://bao.example.test:8200", "team/blue", "auth/tpm", "https://bao.example.test:8200/v1/team/blue/auth/tpm"},
		{"https://bao.example.test:8200", "Büro 1", "auth/tpm", "https://bao.example.test:8200/v1/B%C3%BCro%201/auth/tpm"},
	} {
		if got := joinAddress(tc.address, &joindoc.Document{Namespace: tc.namespace, AuthPath: tc.auth}); got != tc.want {
			t.Errorf("got  %s\nwant %s", got, tc.want)
		}
	}
}

// A single address is returned without a probe, so that a slow connection cannot disqualify it.
func TestFirstReachableAddress(t *testing.T) {
	up := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer up.Close()
	down := httptest.NewTLSServer(http.NotFoundHandler())
	down.Close()
	ca := filepath.Join(t.TempDir(), "ca.pem")
	must.OK(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: up.Certificate().Raw}), 0o600))
	t.Setenv("BAO_ADDR", up.URL)
	t.Setenv("BAO_CACERT", ca)
	t.Setenv("BAO_TOKEN", "s.test")
	for want, addresses := range map[string][]string{up.URL: {down.URL, up.URL}, down.URL: {down.URL}, "": {down.URL, down.URL}} {
		bao := openbao.Connect(t.Context())
		got := firstReachable(bao, addresses)
		if err := bao.Err(); got != want || (err == nil) != (want != "") {
			t.Errorf("%q of %q: %v", got, addresses, err)
		}
	}
}
