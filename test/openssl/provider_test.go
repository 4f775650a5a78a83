// SPDX-License-Identifier: Apache-2.0

//go:build provider

package openssl

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

// providerEnv names the environment variable that holds the path of the provider. Set it with "make
// test-openssl-provider PROVIDER=/path/tpm2.so".
const providerEnv = "PROVIDER"

// minProviderVersion is the oldest tpm2-openssl version (major, minor) that works with Python's ssl
// module.
var minProviderVersion = [2]int{1, 3}

// newHostWithProvider returns a host whose programs load the provider from providerEnv in addition
// to OpenSSL's default provider. The default provider is preferred, so that the TPM is used only
// for the private key.
func newHostWithProvider(t *testing.T, usage issuer.Usage) *testHost {
	t.Helper()
	path := os.Getenv(providerEnv)
	if !filepath.IsAbs(path) {
		t.Fatalf("no provider: make test-openssl-provider %s=/path/tpm2.so, tpm2-openssl %d.%d or newer", providerEnv, minProviderVersion[0], minProviderVersion[1])
	}
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		t.Fatalf("no provider at %s: %v", path, err)
	}
	h := newTestHost(t, usage, persistSRK)
	h.write(t, "openssl.cnf", []byte(`openssl_conf = init
[init]
providers = providers
alg_section = algorithms
[providers]
default = default_provider
tpm2 = tpm2_provider
[default_provider]
activate = 1
[tpm2_provider]
module = `+path+`
activate = 1
[algorithms]
default_properties = ?provider!=tpm2
`))
	h.env = append(h.env, "OPENSSL_CONF="+h.path("openssl.cnf"))
	checkVersion(t, h, path)
	return h
}

var providerVersionPattern = regexp.MustCompile(`(?m)^  tpm2\n    name: .*\n    version: ([0-9]+)\.([0-9]+)`)

func checkVersion(t *testing.T, h *testHost, path string) {
	t.Helper()
	out, err := h.command(t, "openssl", "list", "-providers").CombinedOutput()
	match := providerVersionPattern.FindStringSubmatch(string(out))
	if err != nil || match == nil {
		t.Fatalf("OpenSSL does not load %s as the tpm2 provider: %v\n%s", path, err, out)
	}
	major, _ := strconv.Atoi(match[1])
	minor, _ := strconv.Atoi(match[2])
	if major < minProviderVersion[0] || major == minProviderVersion[0] && minor < minProviderVersion[1] {
		t.Fatalf("%s is tpm2-openssl %d.%d: with it Python's ssl loads a key and cannot sign; %d.%d or newer is needed", path, major, minor, minProviderVersion[0], minProviderVersion[1])
	}
}

// TestPythonServerUsesTPMKey tests a Python server that calls load_cert_chain, as Keylime's servers
// do.
func TestPythonServerUsesTPMKey(t *testing.T) {
	h := newHostWithProvider(t, issuer.ServerAuth)
	server := h.command(t, "/usr/bin/python3", "testdata/server.py", h.path("chain.pem"), h.path("key.pem"))
	address := startServer(t, server)
	for range 3 {
		checkServes(t, h, address, "served by Python")
	}
}

// TestPythonClientUsesTPMKey tests a Python client whose client certificate has a TPM-resident key.
func TestPythonClientUsesTPMKey(t *testing.T) {
	h := newHostWithProvider(t, issuer.ClientAuth)
	listener, err := tls.Listen("tcp", "127.0.0.1:0", h.serverConfig(t))
	must.OK(t, err)
	defer listener.Close()
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go greetClient(conn.(*tls.Conn))
		}
	}()
	_, port, err := net.SplitHostPort(listener.Addr().String())
	must.OK(t, err)
	for range 3 {
		out, err := h.command(t, "/usr/bin/python3", "testdata/client.py", h.path("chain.pem"), h.path("key.pem"), h.path("ca.pem"), port).CombinedOutput()
		if err != nil || !strings.Contains(string(out), "hello service.example") {
			t.Fatalf("%v: %s", err, out)
		}
	}
}

// greetClient completes the TLS handshake, and then sends the client the common name of its
// certificate.
func greetClient(conn *tls.Conn) {
	defer conn.Close()
	if err := conn.Handshake(); err == nil {
		_, _ = conn.Write([]byte("hello " + conn.ConnectionState().PeerCertificates[0].Subject.CommonName))
	}
}

// serverConfig returns the TLS configuration of a server that requires a client certificate.
func (h *testHost) serverConfig(t *testing.T) *tls.Config {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(3), DNSNames: []string{"localhost"}, NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(time.Hour),
		ExtKeyUsage: extKeyUsages(issuer.ServerAuth),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, h.ca.cert, key.Public(), h.ca.key)
	must.OK(t, err)
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
		ClientAuth:   tls.RequireAndVerifyClientCert, ClientCAs: h.ca.pool(), MinVersion: tls.VersionTLS13,
	}
}
