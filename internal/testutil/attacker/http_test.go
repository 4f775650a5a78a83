// SPDX-License-Identifier: Apache-2.0

package attacker_test

import (
	"encoding/json"
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"testing"

	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// startTLSServer serves s.Server over HTTPS as OpenBao would, at the mount auth/tpm in the
// namespace "ns". It returns the server and its PEM certificate.
func startTLSServer(t *testing.T, s attacker.Setting) (*httptest.Server, []byte) {
	t.Helper()
	handler, ok := s.Server.(attacker.Handler)
	if !ok {
		t.Fatalf("server is %T", s.Server)
	}
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost || path.Dir(r.URL.Path) != "/v1/auth/tpm" || r.Header.Get("X-Vault-Namespace") != "ns" {
			http.Redirect(w, r, "https://evil.example/", http.StatusTemporaryRedirect)
			return
		}
		message, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		resp, err := handler(r.Context(), path.Base(r.URL.Path), message)
		if err != nil {
			http.Error(w, `{"errors":["`+err.Error()+`"]}`, http.StatusInternalServerError)
			return
		}
		w.WriteHeader(resp.Status)
		if err := json.NewEncoder(w).Encode(resp); err != nil {
			t.Error(err)
		}
	}))
	t.Cleanup(server.Close)
	return server, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
}

// TestAttacksOverHTTP checks that a sample of the attacks also works through the HTTP client.
func TestAttacksOverHTTP(t *testing.T) {
	s := newTestSetting(t, "plain", attacker.P256, true)
	server, roots := startTLSServer(t, s)
	client, err := attacker.NewHTTP(server.URL+"/", "ns", "/auth/tpm/", roots)
	must.OK(t, err)
	s.Server = client
	for _, a := range attacker.Attacks() {
		switch a.Name {
		case "challenge/used twice", "signature/by another TPM", "challenge/two logins at once", "syntax/request: empty", "clone/reset counter back":
			scenario, err := s.Open(t.Context())
			must.OK(t, err)
			if err := a.Run(t.Context(), scenario); err != nil {
				t.Errorf("%s: %v", a.Name, err)
			}
		}
	}
}

// TestHTTPClientTransportSecurity checks that the client only talks to a server whose
// certificate chains to the given roots, and that it returns a redirect instead of following it.
func TestHTTPClientTransportSecurity(t *testing.T) {
	s := newTestSetting(t, "plain", attacker.P256, false)
	server, roots := startTLSServer(t, s)
	tpm := newTestTPM(t, s.Vendor, attacker.P256)
	wrongRootsClient, err := attacker.NewHTTP(server.URL, "ns", "auth/tpm", []byte(s.Vendor.PEM()))
	must.OK(t, err)
	if _, err := tpm.Challenge(t.Context(), wrongRootsClient, "plain"); err == nil {
		t.Error("the client accepted an untrusted server")
	}
	if _, err := attacker.NewHTTP(server.URL, "ns", "auth/tpm", nil); err == nil {
		t.Error("no roots, and no error")
	}
	redirectedClient, err := attacker.NewHTTP(server.URL, "", "auth/tpm", roots)
	must.OK(t, err)
	resp, err := redirectedClient.Login(t.Context(), []byte("{}"))
	must.OK(t, err)
	if resp.Status != http.StatusTemporaryRedirect || resp.HasToken() || resp.Rule() != "" {
		t.Errorf("answer %+v", resp)
	}
}
