// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/stall"
	"funlab.casa/omen/internal/util/termsafe"
)

func asError(t *testing.T, err error) *Error {
	t.Helper()
	var e *Error
	if !errors.As(err, &e) {
		t.Fatalf("error %v is not an *Error", err)
	}
	return e
}

func TestErrorClassification(t *testing.T) {
	statusHandler := func(code int, body string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(code)
			_, _ = w.Write([]byte(body))
		}
	}
	refusalHandler := func(code int, wantRule string) http.HandlerFunc {
		return errorHandler(code, attest.RefusalPrefix+wantRule)
	}
	hugeBody := strings.Repeat("x", 2*maxResponseSize)
	tests := []struct {
		name             string
		handler          http.HandlerFunc
		wantKind         Kind
		wantRule         attest.Rule
		wantRetryable    bool
		wantNewChallenge bool // applies only to the login error
	}{
		{"refused permanently", refusalHandler(403, "host-unknown"), KindRefused, "host-unknown", false, false},
		{"refused, challenge spent", refusalHandler(403, "freshness"), KindRefused, "freshness", false, true},
		{"refused, other process", refusalHandler(403, "challenge"), KindRefused, "challenge", false, true},
		{"refused, state", refusalHandler(403, "state"), KindRefused, "state", false, true},
		{"refused for size", refusalHandler(400, "size"), KindRefused, "size", false, false},
		{"refused by an internal error", refusalHandler(500, "internal"), KindRefused, "internal", false, false},
		{"refused by an unknown rule", refusalHandler(403, "new-rule"), KindRefused, "new-rule", false, false},
		{"refusal inside a multierror", errorHandler(403, "1 error occurred:\n\t* omen: refused: boot-policy\n\n"), KindRefused, "boot-policy", false, false},
		{"refusal without a rule", refusalHandler(403, ""), KindDenied, "", false, false},
		{"refusal with free text", refusalHandler(403, "Because I say so"), KindDenied, "", false, false},
		{"permission denied", errorHandler(403, "permission denied"), KindDenied, "", false, false},
		{"bad request", errorHandler(400, "missing csr"), KindRejected, "", false, false},
		{"no route", errorHandler(404, "no handler for route"), KindRejected, "", false, false},
		{"404 without body", statusHandler(404, ""), KindRejected, "", false, false},
		{"lagging node", errorHandler(412, "required index state not present"), KindBusy, "", true, true},
		{"quota", errorHandler(429, "request path: rate limit quota exceeded"), KindBusy, "", true, true},
		{"sealed", errorHandler(503, "Vault is sealed"), KindSealed, "", true, true},
		{"not initialised", errorHandler(503, "Vault is not initialized"), KindSealed, "", true, true},
		{"no active node", errorHandler(500, "local node not active but active cluster node not found"), KindServerError, "", true, true},
		{"balancer page", statusHandler(502, "<html>Bad Gateway</html>"), KindServerError, "", true, true},
		{"huge error", statusHandler(500, hugeBody), KindServerError, "", true, true},
		{"redirect 301", statusHandler(301, ""), KindRedirect, "", true, true},
		{"redirect 308", statusHandler(308, ""), KindRedirect, "", true, true},
		{"not modified", statusHandler(304, ""), KindRedirect, "", true, true},
		{"not JSON", statusHandler(200, "<html>Welcome</html>"), KindBadResponse, "", false, false},
		{"list", statusHandler(200, "[]"), KindBadResponse, "", false, false},
		{"string", statusHandler(200, `"x"`), KindBadResponse, "", false, false},
		{"data of another type", statusHandler(200, `{"data":[1]}`), KindBadResponse, "", false, false},
		{"data without content", statusHandler(200, `{"data":{}}`), KindBadResponse, "", false, false},
		{"field of another type", statusHandler(200, `{"data":{"challenge":7,"kind":{}}}`), KindBadResponse, "", false, false},
		{"empty object", statusHandler(200, `{}`), KindBadResponse, "", false, false},
		{"no content", statusHandler(204, ""), KindBadResponse, "", false, false},
		{"huge", statusHandler(200, `{"data":{"challenge":"`+hugeBody+`"}}`), KindBadResponse, "", false, false},
		{"cut off", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, KindUnreachable, "", true, true},
		{"cut off in the body", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "100")
			_, _ = w.Write([]byte("{"))
		}, KindUnreachable, "", true, true},
		{"silent", stall.Handler, KindOverloaded, "", true, true},
		{"slow body", func(w http.ResponseWriter, r *http.Request) {
			_, _ = w.Write([]byte("{"))
			_ = http.NewResponseController(w).Flush()
			stall.Handler(w, r)
		}, KindOverloaded, "", true, true},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			n := newFakeNode(t, tc.handler)
			client := newClientForNodes(t, n)
			if tc.name == "silent" || tc.name == "slow body" {
				client.timing.requestTimeout = 3 * time.Second // includes the TLS handshake
			}
			node := client.Nodes()[0]
			_, _, challengeErr := client.Challenge(t.Context(), challengeRequest())
			_, loginErr := client.Login(t.Context(), node, loginRequest(node))
			for _, err := range []error{challengeErr, loginErr} {
				e := asError(t, err)
				if e.Kind != tc.wantKind || e.Rule != tc.wantRule || e.Retryable() != tc.wantRetryable || e.Address != n.URL {
					t.Errorf("%v: kind %s, rule %q, retryable %t", err, e.Kind, e.Rule, e.Retryable())
				}
				if text := err.Error() + e.Hint(); len(text) > 1000 || strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
					t.Errorf("message is too long or not printable: %q", text)
				}
			}
			if asError(t, loginErr).NeedsNewChallenge() != tc.wantNewChallenge {
				t.Errorf("start over after %v: want %t", loginErr, tc.wantNewChallenge)
			}
		})
	}
}

func TestLoginIsSentOnce(t *testing.T) {
	for _, status := range []int{403, 412, 429, 500, 503} {
		n := newFakeNode(t, errorHandler(status))
		client := newClientForNodes(t, n)
		client.timing.retryInterval = time.Millisecond
		_, err := client.Login(t.Context(), client.Nodes()[0], loginRequest(client.Nodes()[0]))
		if e := asError(t, err); e.Status != status || len(n.receivedRequests()) != 1 {
			t.Errorf("%v after %d logins", err, len(n.receivedRequests()))
		}
	}
}

func TestSignErrorIsNotALoginRefusal(t *testing.T) {
	n := newFakeNode(t, errorHandler(403, attest.RefusalPrefix+"freshness"))
	client := newClientForNodes(t, n)
	_, err := client.Sign(t.Context(), &Session{Node: client.Nodes()[0]}, "pki", "a.server", nil, time.Hour)
	if e := asError(t, err); e.Kind != KindDenied || e.NeedsNewChallenge() || !strings.Contains(e.Hint(), "omen-host-") {
		t.Errorf("error %v, hint %q", err, e.Hint())
	}
}

func TestServerMessageIsSanitized(t *testing.T) {
	n := newFakeNode(t, errorHandler(400, "bad\x1b[2J\u202e\x00 thing", strings.Repeat("ü", 400)))
	_, _, err := newClientForNodes(t, n).Challenge(t.Context(), challengeRequest())
	e := asError(t, err)
	if len(e.Message) > 300 || !strings.HasPrefix(e.Message, "bad\uFFFD[2J\uFFFD\uFFFD thing") || termsafe.Line(e.Message) != e.Message {
		t.Errorf("message %q", e.Message)
	}
}

func TestRedirectIsNotFollowed(t *testing.T) {
	target := newFakeNode(t, healthyHandler)
	for _, code := range []int{301, 302, 303, 307, 308} {
		n := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, target.URL+r.URL.Path, code)
		})
		client := newClientForNodes(t, n)
		_, _, challengeErr := client.Challenge(t.Context(), challengeRequest())
		token, err := newToken(secretToken)
		if err != nil {
			t.Fatal(err)
		}
		_, signErr := client.Sign(t.Context(), &Session{Token: token, Node: client.Nodes()[0]}, "pki", "a.server", nil, time.Hour)
		for _, err := range []error{challengeErr, signErr} {
			if e := asError(t, err); e.Kind != KindRedirect || e.Status != code {
				t.Errorf("%d: error %v", code, err)
			}
		}
	}
	if requests := target.receivedRequests(); len(requests) != 0 {
		t.Errorf("the redirect target received %s", requests[0].path)
	}
}

// newSelfSignedNode starts a fake node with a new self-signed certificate, which mutate can modify.
func newSelfSignedNode(t *testing.T, mutate func(*x509.Certificate)) *fakeNode {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "Some CA"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}
	mutate(template)
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	n := newUnstartedNode(t, healthyHandler)
	n.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
	n.StartTLS()
	return n
}

func TestNoRequestIsSentToUntrustedServer(t *testing.T) {
	other := newFakeNode(t, healthyHandler)
	plainHTTP := newUnstartedNode(t, healthyHandler)
	plainHTTP.Start()
	expiredNode := newSelfSignedNode(t, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
	wrongNameNode := newSelfSignedNode(t, func(c *x509.Certificate) { c.IPAddresses = nil; c.DNSNames = []string{"other.example"} })
	unknownCANode := newSelfSignedNode(t, func(*x509.Certificate) {})
	for _, tc := range []struct {
		name     string
		n        *fakeNode
		ca       string
		sni      string
		wantKind Kind
	}{
		{"unknown CA", unknownCANode, writeCAFile(t, other), "", KindUnknownCA},
		{"expired", expiredNode, writeCAFile(t, expiredNode), "", KindCertificate},
		{"wrong name", wrongNameNode, writeCAFile(t, wrongNameNode), "", KindCertificate},
		{"not the name configured", unknownCANode, writeCAFile(t, unknownCANode), "openbao.example", KindCertificate},
		{"no TLS", plainHTTP, writeCAFile(t, other), "", KindBadResponse},
	} {
		t.Run(tc.name, func(t *testing.T) {
			address := "https://" + strings.TrimPrefix(strings.TrimPrefix(tc.n.URL, "https://"), "http://")
			client := newTestClient(t, Config{Addresses: []string{address}, CAFile: tc.ca, TLSServerName: tc.sni, AuthPath: "auth/tpm"})
			_, _, err := client.Challenge(t.Context(), challengeRequest())
			e := asError(t, err)
			if e.Kind != tc.wantKind || e.Retryable() || e.Hint() == "" {
				t.Errorf("error %v, hint %q", err, e.Hint())
			}
			if len(tc.n.receivedRequests()) != 0 {
				t.Error("a request was sent")
			}
		})
	}
}

// The hint must show the fingerprint of the presented CA and explain how to trust it.
func TestUnknownCAErrorIncludesFingerprint(t *testing.T) {
	n := newSelfSignedNode(t, func(c *x509.Certificate) { c.Subject.CommonName = "Evil\x1b[2J CA" })
	caFile := writeCAFile(t, newFakeNode(t, healthyHandler))
	client := newTestClient(t, Config{Addresses: []string{n.URL}, CAFile: caFile, AuthPath: "auth/tpm"})
	_, _, err := client.Challenge(t.Context(), challengeRequest())
	e := asError(t, err)
	want := fingerprint(n.Certificate().Raw)
	if e.ServedCA == nil || e.ServedCA.SHA256 != want || len(want) != 95 || strings.Contains(e.ServedCA.Subject, "\x1b") {
		t.Fatalf("served %+v, want fingerprint %s", e.ServedCA, want)
	}
	for _, part := range []string{want, caFile, "openssl x509", "Evil"} {
		if !strings.Contains(e.Hint(), part) {
			t.Errorf("hint %q lacks %q", e.Hint(), part)
		}
	}
}

func TestTLSServerName(t *testing.T) {
	n := newSelfSignedNode(t, func(c *x509.Certificate) { c.IPAddresses = nil; c.DNSNames = []string{"openbao.example"} })
	client := newTestClient(t, Config{Addresses: []string{n.URL}, CAFile: writeCAFile(t, n), TLSServerName: "openbao.example", AuthPath: "auth/tpm"})
	_, node, err := client.Challenge(t.Context(), challengeRequest())
	if err != nil {
		t.Fatal(err)
	}
	if node.Audience != n.URL+"||auth/tpm" {
		t.Errorf("audience %s is not the address that was dialled", node.Audience)
	}
}

// A listener that requires TLS 1.2 or a client certificate must not be reported as unreachable.
func TestIncompatibleTLSListener(t *testing.T) {
	for setting, config := range map[string]*tls.Config{
		"tls_max_version":                    {MaxVersion: tls.VersionTLS12},
		"tls_require_and_verify_client_cert": {ClientAuth: tls.RequireAndVerifyClientCert},
	} {
		n := newUnstartedNode(t, healthyHandler)
		n.TLS = config
		n.StartTLS()
		_, _, err := newClientForNodes(t, n).Challenge(t.Context(), challengeRequest())
		if e := asError(t, err); e.Kind != KindTLS || e.Retryable() || !strings.Contains(e.Hint(), setting) {
			t.Errorf("%s: %v, hint %q", setting, err, e.Hint())
		}
		good := newFakeNode(t, healthyHandler)
		if _, node, err := newClientForNodes(t, n, good).Challenge(t.Context(), challengeRequest()); err != nil || node.Address != good.URL {
			t.Errorf("%s: the next address was not tried: %v", setting, err)
		}
	}
}

// The cause of a plain HTTP 403, without a rule from the auth method, depends on the operation. The
// cause determines the hint, and whether the error is permanent.
func TestPermissionDeniedHintDependsOnOperation(t *testing.T) {
	deniedHandler := errorHandler(403, "permission denied")
	client := newClientForNodes(t, newFakeNode(t, deniedHandler))
	node := client.Nodes()[0]
	sign := func(expiry time.Time) error {
		_, err := client.Sign(t.Context(), &Session{Node: node, Expiry: expiry}, "pki", "a.server", nil, time.Hour)
		return err
	}
	_, _, challengeErr := client.Challenge(t.Context(), challengeRequest())
	_, loginErr := client.Login(t.Context(), node, loginRequest(node))
	mfaClient := newClientForNodes(t, newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"auth":{"client_token":"","mfa_requirement":{"mfa_request_id":"x","mfa_constraints":{}}}}`))
	}))
	_, mfaErr := mfaClient.Login(t.Context(), mfaClient.Nodes()[0], loginRequest(mfaClient.Nodes()[0]))
	for name, tc := range map[string]struct {
		err           error
		wantKind      Kind
		wantPermanent bool
		wantHint      string
	}{
		"challenge":               {challengeErr, KindDenied, false, "skipping plugin-based auth entry"},
		"login":                   {loginErr, KindDenied, true, "identity entity of this host is disabled"},
		"login with MFA":          {mfaErr, KindDenied, true, "login enforcement"},
		"sign":                    {sign(time.Now().Add(time.Minute)), KindDenied, true, "omen-host-<host>"},
		"sign with expired token": {sign(time.Now().Add(-time.Second)), KindTokenExpired, false, "token_ttl"},
	} {
		if e := asError(t, tc.err); e.Kind != tc.wantKind || e.Permanent() != tc.wantPermanent || !strings.Contains(e.Hint(), tc.wantHint) {
			t.Errorf("%s: %v, final %t, hint %q", name, tc.err, e.Permanent(), e.Hint())
		}
	}
}

func TestErrorUnwrapsToCause(t *testing.T) {
	e := &Error{Op: opSign, Address: "https://a:8200", Kind: KindUnreachable, Err: context.DeadlineExceeded}
	if !errors.Is(fmt.Errorf("step: %w", e), context.DeadlineExceeded) {
		t.Error("cause lost")
	}
}

// A proxy's refusal keeps the kind of its status, but its hint must not blame OpenBao.
func TestForeignResponseIsNamedForEveryRequest(t *testing.T) {
	bodies := []string{"", "Forbidden", "<html>Not Found</html>", `{"message":"no Route matched"}`, `{"errors":[{"code":1}]}`}
	for status, wantKind := range map[int]Kind{302: KindRedirect, 400: KindRejected, 401: KindRejected, 403: KindDenied, 404: KindRejected, 429: KindBusy} {
		for _, body := range bodies {
			proxy := newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Location", "https://sso.example.test/login")
				w.WriteHeader(status)
				_, _ = w.Write([]byte(body))
			})
			// A client skips a node that has just failed, so each request needs a new client.
			client := func() *Client { return newClientForNodes(t, proxy) }
			node := client().Nodes()[0]
			session := &Session{Node: node, Expiry: time.Now().Add(time.Minute)}
			errs := map[string]error{"health": client().Health(t.Context())[0].Err}
			_, _, errs["challenge"] = client().Challenge(t.Context(), challengeRequest())
			_, errs["login"] = client().Login(t.Context(), node, loginRequest(node))
			_, errs["sign"] = client().Sign(t.Context(), session, "pki", "a.server", nil, time.Hour)
			_, errs["role"] = client().ReadPKIRole(t.Context(), session, "pki", "a.server")
			_, errs["secret"] = client().ReadValues(t.Context(), session, "shared", "a")
			_, errs["chain"] = client().CAChain(t.Context(), "pki")
			_, errs["certificate"] = client().LookUpCertificate(t.Context(), "pki", "01")
			_, errs["join"] = FetchPinned(t.Context(), node.Address, "auth/tpm/join/a", "a", 1000)
			for request, err := range errs {
				e := asError(t, err)
				if e.Kind != wantKind || !strings.HasPrefix(e.Hint(), foreignHint) || !strings.Contains(e.Error(), "not from OpenBao") {
					t.Errorf("HTTP %d %q, %s: %v, with the hint %q", status, body, request, e, e.Hint())
				}
				if IsMountMissing(err) || e.WrappingTokenInvalid() {
					t.Errorf("HTTP %d %q, %s: the response counts as OpenBao's", status, body, request)
				}
			}
		}
	}
}

func TestOpenBaosOwnResponsesAndGatewayErrorsAreNotForeign(t *testing.T) {
	for _, tc := range []struct {
		status int
		body   string
	}{
		{403, `{"errors":["permission denied"]}`}, {404, `{"errors":[]}`}, {404, `{"request_id":"a","warnings":["b"]}`},
		{307, ""}, {502, "<html>Bad Gateway</html>"}, {503, ""}, {504, "timeout"},
	} {
		client := newClientForNodes(t, newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Location", "https://active.example.test:8200"+r.URL.Path)
			w.WriteHeader(tc.status)
			_, _ = w.Write([]byte(tc.body))
		}))
		if _, _, err := client.Challenge(t.Context(), challengeRequest()); err == nil || IsForeign(err) {
			t.Errorf("HTTP %d %q: %v", tc.status, tc.body, err)
		}
	}
}

func TestDenialNamesLimitOfUsesOnlyForServiceToken(t *testing.T) {
	client := newClientForNodes(t, newFakeNode(t, errorHandler(403, "permission denied")))
	for text, want := range map[string]bool{secretToken: false, "s.token-of-the-test": true} {
		session := &Session{Node: client.Nodes()[0], Token: must.Get(NewToken([]byte(text)))(t), Expiry: time.Now().Add(time.Minute)}
		_, err := client.Sign(t.Context(), session, "pki", "a.server", nil, time.Hour)
		if hint := asError(t, err).Hint(); strings.Contains(hint, "token_num_uses") != want {
			t.Errorf("%.2s: %s", text, hint)
		}
	}
}
