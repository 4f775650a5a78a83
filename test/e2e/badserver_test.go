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

// A fake is a server in OpenBao's place: on spire, with OpenBao's own
// certificate, at another port.
type fake struct {
	address string // https://spire.funlab.casa:PORT

	mu    sync.Mutex
	asked []string // paths, in order
}

// serve starts a fake that ends with the test.
func (l *lab) serve(ctx context.Context, t *testing.T, answer http.HandlerFunc) *fake {
	t.Helper()
	f := &fake{}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f.mu.Lock()
		f.asked = append(f.asked, r.URL.Path)
		f.mu.Unlock()
		answer(w, r)
	}))
	must.OK(t, server.Listener.Close())
	listener := must.Get((&net.ListenConfig{}).Listen(ctx, "tcp", testnet.SpireIP+":0"))(t)
	server.Listener = listener
	server.TLS = &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{l.baoPair(t)}}
	server.StartTLS()
	t.Cleanup(server.Close)
	f.address = fmt.Sprintf("https://spire.funlab.casa:%d", listener.Addr().(*net.TCPAddr).Port)
	return f
}

func (l *lab) baoPair(t *testing.T) tls.Certificate {
	t.Helper()
	certificate := must.Get(l.Spire.ReadFile("/etc/openbao/tls.crt"))(t)
	key := must.Get(l.Spire.ReadFile("/etc/openbao/tls.key"))(t)
	return must.Get(tls.X509KeyPair(certificate, key))(t)
}

// requests are the paths that were asked for.
func (f *fake) requests() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]string(nil), f.asked...)
}

// forward hands everything but the sign calls on to OpenBao.
func (l *lab) forward(t *testing.T, sign http.HandlerFunc) http.HandlerFunc {
	t.Helper()
	caPEM := must.Get(l.Spire.ReadFile(testnet.BaoCAFile))(t)
	bao := must.Get(proxy.Forward("https://"+testnet.SpireIP+":8200", caPEM))(t)
	return func(w http.ResponseWriter, r *http.Request) {
		if isSign(r.URL.Path) {
			sign(w, r)
			return
		}
		bao.ServeHTTP(w, r)
	}
}

func isSign(path string) bool { return strings.Contains(path, "/sign/") }

func garbage(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("<html>Welcome!</html>")) }

// tooLong is JSON without an end.
func tooLong(w http.ResponseWriter, _ *http.Request) {
	_, _ = w.Write([]byte(`{"data":{"certificate":"`))
	for range 1024 {
		_, _ = w.Write([]byte(strings.Repeat("A", 4096)))
	}
}

// empty is a reply without what was asked for.
func empty(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(`{"data":{}}`)) }

// TestGarbage: what OpenBao would never say ends a renewal at once.
//
// It runs alone: it changes the auth method's configuration, and each login of
// another test would have to start over.
func TestGarbage(t *testing.T) {
	ctx, l := shared(t)
	m := l.add(ctx, t, "garbage", testnet.Agent)
	renew(ctx, t, m.Host, 0)
	const hint = "check that this address is OpenBao"
	for _, row := range []struct {
		badInput
		answer http.HandlerFunc
	}{
		{badInput{name: "page to the challenge", code: 4, step: "challenge", says: "garbage", hint: hint}, garbage},
		{badInput{name: "endless answer", code: 4, step: "challenge", says: "the answer is longer than", hint: hint}, tooLong},
		{badInput{name: "empty answer", code: 4, step: "challenge", says: "garbage", hint: hint}, empty},
		{badInput{name: "page to the request for a certificate", code: 6, step: "sign agent", says: "garbage", hint: hint}, l.forward(t, garbage)},
		{badInput{name: "no certificate in the reply", code: 6, step: "sign agent", says: "the answer has no certificate", hint: hint}, l.forward(t, empty)},
	} {
		t.Run(row.name, func(t *testing.T) {
			f := l.serve(ctx, t, row.answer)
			l.audiences(ctx, t, testnet.BaoAudience, f.address+"||auth/tpm")
			m.changeConfig(t, testnet.BaoAddress, f.address)
			row.play(ctx, t, m)
			if len(f.requests()) == 0 {
				t.Error("the server was not asked at all")
			}
		})
	}
}

// TestUnknownCAIsShown: the hint has the fingerprint of what was served.
func TestUnknownCAIsShown(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	m := l.add(ctx, t, "ca", testnet.Agent)
	unknownCA(ctx, t, m)
	result := renew(ctx, t, m.Host, 4)
	served := l.baoPair(t).Leaf
	fingerprint := strings.ReplaceAll(fmt.Sprintf("% X", sha256.Sum256(served.Raw)), " ", ":")
	for _, want := range []string{fingerprint, served.Issuer.String(), testnet.BaoCAFile} {
		if hint := line(result.Stderr, "omen-agent: hint: "); !strings.Contains(hint, want) {
			t.Errorf("the hint does not hold %q:\n%s", want, hint)
		}
	}
}
