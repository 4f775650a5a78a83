// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
)

func forLoopback(c *x509.Certificate) { c.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)} }

// publishListener starts a listener with the given chain, and makes it the fleet's only address. BAO_CACERT
// has that whole chain too.
func (f *initFixture) publishListener(chain ...testCA) {
	certificate := tls.Certificate{PrivateKey: chain[0].key}
	fullchain := ""
	for _, c := range chain {
		certificate.Certificate = append(certificate.Certificate, c.Raw)
		fullchain += c.pem()
	}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"sealed": false}`)
	}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}}
	server.StartTLS()
	f.t.Cleanup(server.Close)
	f.t.Setenv("BAO_CACERT_BYTES", f.document.ServerCA+fullchain)
	f.document.Addresses = []string{server.URL}
	f.config["audiences"] = []string{must.Get(attest.Audience(server.URL, "", "auth/tpm"))(f.t)}
}

func TestInitAddsNoLeafAsListenerCA(t *testing.T) {
	const refuses, addsLeaf, addsRoot = "instead of its root CA", `will trust the listener CA "bao"`, `will trust the listener CA "Site"`
	var root, issuer, leaf testCA
	initCases{
		"only another CA is published": {nil, refuses, ""},
		"leaf that may also sign":      {func(f *initFixture) { f.publishListener(f.newCA("bao", &root, forLoopback)) }, refuses, ""},
		"leaf with its issuer's name":  {func(f *initFixture) { f.publishListener(f.newCA("Site", &root, notCA, forLoopback)) }, refuses, ""},
		"self-signed leaf":             {func(f *initFixture) { f.publishListener(f.newCA("bao", nil, notCA, forLoopback)) }, addsLeaf, ""},
		"flag has the root":            {func(f *initFixture) { f.opts.ListenerCAs = root.pem() }, addsRoot, addsLeaf},
		"flag has another root":        {func(f *initFixture) { f.opts.ListenerCAs = f.root.pem() }, refuses, ""},
		"root is published":            {func(f *initFixture) { f.document.ServerCA = root.pem() }, noSteps, ""},
		"leaf is published":            {func(f *initFixture) { f.document.ServerCA = leaf.pem() }, noSteps, ""},
		"previous leaf is published":   {func(f *initFixture) { f.document.ServerCA = f.newCA("bao", &issuer, notCA).pem() }, refuses, ""},
		"root replaces the leaf": {func(f *initFixture) {
			f.document.ServerCA = leaf.pem()
			f.opts.ListenerCAs = root.pem()
		}, `no longer trust the listener CA "bao"`, ""},
		"next root keeps the leaf in use": {func(f *initFixture) {
			f.document.ServerCA = leaf.pem()
			f.opts.ListenerCAs = f.root.pem()
		}, `will trust the listener CA "Root"`, "no longer trust"},
		"next root keeps the root in use": {func(f *initFixture) {
			f.document.ServerCA = root.pem()
			f.opts.ListenerCAs = f.root.pem()
		}, `will trust the listener CA "Root"`, "no longer trust"},
	}.run(t, func(f *initFixture) {
		root = f.newCA("Site", nil)
		issuer = f.newCA("Issuer", &root)
		leaf = f.newCA("bao", &issuer, notCA, forLoopback)
		f.publishListener(leaf, issuer)
	})
}

func TestProbeFindsPublishedRootNextToLeaf(t *testing.T) {
	f := newInitFixture(t)
	leaf := f.newCA("bao", &f.signer, notCA, forLoopback)
	f.publishListener(leaf, f.signer)
	for published, isPinned := range map[string]bool{leaf.pem(): true, leaf.pem() + f.newCA("Other", nil).pem(): true, leaf.pem() + f.root.pem(): false} {
		f.document.ServerCA = published
		listener := must.Get(openbao.ProbeListener(t.Context(), f.document.Addresses[0], &f.document))(t)
		if openbao.IsPinned(listener.Chain) != isPinned {
			t.Errorf("want pinned: %t, but the chain has %d certificates", isPinned, len(listener.Chain))
		}
	}
}
