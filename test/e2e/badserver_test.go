// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A fakeServer is an HTTPS server that replaces OpenBao in a test. It listens on another port of
// the host spire, and uses OpenBao's TLS certificate.
type fakeServer struct {
	address string // URL of the form https://spire.funlab.casa:PORT

	mu    sync.Mutex
	paths []string // request paths in order of arrival
}

// startFakeServer starts a fakeServer that passes all requests to handler. The server stops when
// the test ends.
func (env *testEnv) startFakeServer(ctx context.Context, t *testing.T, handler http.HandlerFunc) *fakeServer {
	t.Helper()
	f := &fakeServer{}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f.mu.Lock()
		f.paths = append(f.paths, r.URL.Path)
		f.mu.Unlock()
		handler(w, r)
	}))
	must.OK(t, server.Listener.Close())
	listener := must.Get((&net.ListenConfig{}).Listen(ctx, "tcp", testnet.SpireIP+":0"))(t)
	server.Listener = listener
	server.TLS = &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{env.baoKeyPair(t)}}
	server.StartTLS()
	t.Cleanup(server.Close)
	f.address = fmt.Sprintf("https://spire.funlab.casa:%d", listener.Addr().(*net.TCPAddr).Port)
	return f
}

func (env *testEnv) baoKeyPair(t *testing.T) tls.Certificate {
	t.Helper()
	certificate := must.Get(env.Spire.ReadFile("/etc/openbao/tls.crt"))(t)
	key := must.Get(env.Spire.ReadFile("/etc/openbao/tls.key"))(t)
	return must.Get(tls.X509KeyPair(certificate, key))(t)
}

// requestedPaths returns the paths of the requests received so far.
func (f *fakeServer) requestedPaths() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]string(nil), f.paths...)
}

// interceptSignRequests returns a handler that passes sign requests to signHandler, and forwards all
// other requests to the real OpenBao.
func (env *testEnv) interceptSignRequests(t *testing.T, signHandler http.HandlerFunc) http.HandlerFunc {
	t.Helper()
	caPEM := must.Get(env.Spire.ReadFile(testnet.BaoCAFile))(t)
	bao := must.Get(proxy.Forward("https://"+testnet.SpireIP+":8200", caPEM))(t)
	return func(w http.ResponseWriter, r *http.Request) {
		if isSignPath(r.URL.Path) {
			signHandler(w, r)
			return
		}
		bao.ServeHTTP(w, r)
	}
}

func isSignPath(path string) bool { return strings.Contains(path, "/sign/") }

func respondHTML(w http.ResponseWriter, _ *http.Request) {
	_, _ = w.Write([]byte("<html>Welcome!</html>"))
}

// respondOversized writes 4 MiB of unterminated JSON.
func respondOversized(w http.ResponseWriter, _ *http.Request) {
	_, _ = w.Write([]byte(`{"data":{"certificate":"`))
	for range 1024 {
		_, _ = w.Write([]byte(strings.Repeat("A", 4096)))
	}
}

// respondEmptyData writes valid JSON that lacks the expected fields.
func respondEmptyData(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(`{"data":{}}`)) }

// TestRenewalFailsOnMalformedResponse checks that a renewal fails immediately on a response that
// OpenBao would never send.
//
// The test is not parallel because it changes the auth method's configuration, which would force
// the logins of other tests to restart.
func TestRenewalFailsOnMalformedResponse(t *testing.T) {
	ctx, env := sharedEnv(t)
	h := env.addHost(ctx, t, "garbage", testnet.Agent)
	renew(ctx, t, h.Host, 0)
	const hint = "check that this address is OpenBao"
	for _, tc := range []struct {
		failureCase
		handler http.HandlerFunc
	}{
		{failureCase{name: "HTML response to the challenge request", wantCode: 4, wantStep: "challenge", wantError: "bad-response", wantHint: hint}, respondHTML},
		{failureCase{name: "oversized response", wantCode: 4, wantStep: "challenge", wantError: "the response is longer than", wantHint: hint}, respondOversized},
		{failureCase{name: "empty response", wantCode: 4, wantStep: "challenge", wantError: "bad-response", wantHint: hint}, respondEmptyData},
		{failureCase{name: "HTML response to the sign request", wantCode: 6, wantStep: "sign agent", wantError: "bad-response", wantHint: hint}, env.interceptSignRequests(t, respondHTML)},
		{failureCase{name: "no certificate in the response", wantCode: 6, wantStep: "sign agent", wantError: "the response has no certificate", wantHint: hint}, env.interceptSignRequests(t, respondEmptyData)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := env.startFakeServer(ctx, t, tc.handler)
			env.setAudiences(ctx, t, testnet.BaoAudience, f.address+"||auth/tpm")
			h.changeConfig(t, testnet.BaoAddress, f.address)
			tc.renewAndCheck(ctx, t, h)
			if len(f.requestedPaths()) == 0 {
				t.Error("the server received no request")
			}
		})
	}
}

// TestUnknownCAHintShowsFingerprint checks that the hint for an untrusted server contains the
// fingerprint and issuer of the server's certificate, and the path of the CA file.
func TestUnknownCAHintShowsFingerprint(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addHost(ctx, t, "ca", testnet.Agent)
	useWrongBaoCA(ctx, t, h)
	result := renew(ctx, t, h.Host, 4)
	served := env.baoKeyPair(t).Leaf
	fingerprint := strings.ReplaceAll(fmt.Sprintf("% X", sha256.Sum256(served.Raw)), " ", ":")
	for _, want := range []string{fingerprint, served.Issuer.String(), testnet.BaoCAFile} {
		if hint := lineWithPrefix(result.Stderr, "omen-agent: hint: "); !strings.Contains(hint, want) {
			t.Errorf("the hint does not contain %q:\n%s", want, hint)
		}
	}
}
