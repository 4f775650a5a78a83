// SPDX-License-Identifier: Apache-2.0

package openssl

import (
	"crypto/tls"
	"io"
	"net/http"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// TestOpenSSLServerUsesTPMKey checks that the unmodified "openssl s_server" from Debian 12 can
// serve with a TPM-resident key. The client connects three times, and verifies the chain, the name
// and possession of the key.
func TestOpenSSLServerUsesTPMKey(t *testing.T) {
	for parent, prepare := range map[string]func(*testing.T, *tpmsim.TPM){
		"0x81000001": persistSRK,
		"0x40000001": func(*testing.T, *tpmsim.TPM) {},
	} {
		t.Run(parent, func(t *testing.T) {
			h := newTestHost(t, issuer.ServerAuth, prepare)
			server := h.command(t, "openssl", "s_server", "-provider", "tpm2", "-provider", "default",
				"-accept", "127.0.0.1:0", "-key", h.path("key.pem"), "-cert", h.path("chain.pem"), "-www")
			address := loopbackAddress(t, startServer(t, server))
			for range 3 {
				checkServes(t, h, address, "s_server")
			}
		})
	}
}

// checkServes makes an HTTPS request over TLS 1.3, and checks the server's certificate and that the
// response body contains want.
func checkServes(t *testing.T, h *testHost, address, want string) {
	t.Helper()
	client := &http.Client{Timeout: timeout, Transport: &http.Transport{
		TLSClientConfig:   &tls.Config{RootCAs: h.ca.pool(), ServerName: "service.example", MinVersion: tls.VersionTLS13},
		DisableKeepAlives: true,
	}}
	response, err := client.Get("https://" + address + "/")
	must.OK(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, 64<<10))
	if err != nil || !strings.Contains(string(body), want) {
		t.Errorf("unexpected response %q: %v", body, err)
	}
	if name := response.TLS.PeerCertificates[0].Subject.CommonName; name != "service.example" {
		t.Errorf("served by %s", name)
	}
}
