// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
	"unicode"

	"funlab.casa/omen/attest"
)

// cannedTransport responds to every request with the same status and body.
type cannedTransport struct {
	status int
	body   string
}

// RoundTrip implements http.RoundTripper.
func (c cannedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: c.status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(c.body)), Request: r}, nil
}

// FuzzResponse feeds arbitrary responses to the client. Each call must return either a printable
// *Error or a valid result: a complete ticket, a PKI role, values with safe file names, or a
// session with a token and a host name.
func FuzzResponse(f *testing.F) {
	for _, body := range []string{`{"data":{}}`, `{"auth":{"client_token":"a","lease_duration":1,"metadata":{"host":"a"}}}`,
		`{"errors":["omen: refused: state"]}`, "\x00", "", "{", "null", `{"data":{"kind":"known","nonce":"AAAA"}}`,
		`{"data":{"ticket":"AAAA","creation_path":""}}`, `{"data":{"ticket":"` + strings.Repeat("A", 43) + `="}}`,
		`{"data":{"allowed_domains":["a.test"],"allowed_ip_sans_cidr":["10.0.0.3/32"],"allow_bare_domains":true}}`,
		`{"data":{"data":{"a":"b"}}}`, `{"data":{"data":{"../a":1}}}`,
		`{"data":{"renew_after":60},"auth":{"client_token":"a","lease_duration":1,"metadata":{"host":"a"}}}`} {
		f.Add(200, body)
		f.Add(403, body)
		f.Add(404, body)
	}
	n := httptest.NewTLSServer(nil)
	n.Close()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: n.Certificate().Raw})
	base := newTestClient(f, Config{Addresses: []string{"https://a:8200"}, CAFile: writeTempFile(f, ca), AuthPath: "auth/tpm"})
	base.timing = timing{retryWindow: time.Millisecond, requestTimeout: time.Second, hedgeDelay: time.Second, connectedHedgeDelay: time.Second, retryInterval: time.Second}
	wrappingToken, err := NewToken([]byte(secretToken))
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, status int, body string) {
		client := *base
		apiClient, err := newAPIClient("https://a:8200", "", cannedTransport{status, body})
		if err != nil {
			t.Fatal(err)
		}
		client.api = apiClient
		client.cooldowns = new(cooldownTable)
		node := client.Nodes()[0]
		if _, _, err := client.Challenge(t.Context(), challengeRequest()); err != nil {
			_ = asError(t, err)
		}
		ticket, err := client.unwrapTicket(t.Context(), wrappingToken, node, "")
		if err == nil && len(ticket) != attest.TicketSize {
			t.Errorf("a ticket of %d bytes", len(ticket))
		} else if err != nil {
			_ = asError(t, err)
		}
		if _, err := client.ReadPKIRole(t.Context(), &Session{Token: wrappingToken, Node: node}, "pki", "web.nginx"); err != nil {
			_ = asError(t, err)
		}
		if values, err := client.ReadValues(t.Context(), &Session{Token: wrappingToken, Node: node}, "shared", "a"); err == nil {
			for key := range values.Reveal() {
				if strings.ContainsAny(key, "/\x00") || strings.HasPrefix(key, ".") {
					t.Errorf("key %q", key)
				}
			}
		}
		session, err := client.Login(t.Context(), node, loginRequest(node))
		if err == nil && (session.Token.headerValue() == "" || session.Host == "") {
			t.Errorf("session %+v", session)
		}
		if err != nil {
			if text := asError(t, err).Error(); strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }) {
				t.Errorf("error text %q", text)
			}
		}
	})
}
