// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"crypto/x509"
	"encoding/pem"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestNewCanonicalizesAddressesAndAudiences(t *testing.T) {
	ca := writeCAFile(t, newFakeNode(t, healthyHandler))
	client, err := New(Config{
		Addresses: []string{"HTTPS://Spire.Funlab.casa:8200/", "https://openbao.example", "https://[2001:DB8::1]:8200"},
		CAFile:    ca, Namespace: "team/A/", AuthPath: "auth/tpm",
	})
	if err != nil {
		t.Fatal(err)
	}
	want := []Node{
		{"https://spire.funlab.casa:8200", "https://spire.funlab.casa:8200|team/A/|auth/tpm"},
		{"https://openbao.example:443", "https://openbao.example:443|team/A/|auth/tpm"},
		{"https://[2001:db8::1]:8200", "https://[2001:db8::1]:8200|team/A/|auth/tpm"},
	}
	if diff := cmp.Diff(want, client.Nodes()); diff != "" {
		t.Errorf("nodes (-want +got):\n%s", diff)
	}
}

func TestNewRejectsInvalidConfig(t *testing.T) {
	n := newFakeNode(t, healthyHandler)
	ca := writeCAFile(t, n)
	block := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: n.Certificate().Raw})
	withAddresses := func(a ...string) func(*Config) { return func(c *Config) { c.Addresses = a } }
	withCAFile := func(text string) func(*Config) {
		return func(c *Config) { c.CAFile = writeTempFile(t, []byte(text)) }
	}
	tests := map[string]struct {
		mutate  func(*Config)
		wantErr string
	}{
		"no address":           {withAddresses(), "addresses"},
		"too many":             {withAddresses(strings.Split(strings.Repeat("https://a,", 17), ",")...), "addresses"},
		"http":                 {withAddresses("http://a:8200"), "https"},
		"no scheme":            {withAddresses("a:8200"), "https"},
		"no host":              {withAddresses("https://"), "address"},
		"unix socket":          {withAddresses("unix:///run/bao"), "https"},
		"path":                 {withAddresses("https://a:8200/v1"), "address"},
		"user":                 {withAddresses("https://u:p@a:8200"), "address"},
		"query":                {withAddresses("https://a:8200?x=1"), "address"},
		"port 0":               {withAddresses("https://a:0"), "port"},
		"port too large":       {withAddresses("https://a:65536"), "port"},
		"port with zero":       {withAddresses("https://a:08200"), "port"},
		"zone":                 {withAddresses("https://[fe80::1%25eth0]:8200"), "zone"},
		"bar in host":          {withAddresses("https://a|b:8200"), "address"},
		"control character":    {withAddresses("https://a\x1b:8200"), "printable"},
		"same address twice":   {withAddresses("https://a:443", "https://A"), "twice"},
		"no CA file":           {func(c *Config) { c.CAFile = "" }, "ca_file"},
		"CA file missing":      {func(c *Config) { c.CAFile += ".no" }, "no such file"},
		"CA file empty":        {withCAFile(""), "contains no certificate"},
		"CA file is not PEM":   {withCAFile("hello"), "contains no certificate"},
		"CA file with a key":   {withCAFile(string(block) + "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"), "block 2"},
		"CA file too long":     {withCAFile(string(block) + strings.Repeat("\n", 1<<20)), "too large"},
		"namespace with space": {func(c *Config) { c.Namespace = "a b" }, "namespace"},
		"namespace with ..":    {func(c *Config) { c.Namespace = "a/../b" }, "namespace"},
		"no auth path":         {func(c *Config) { c.AuthPath = "" }, "auth_path"},
		"mount without auth":   {func(c *Config) { c.AuthPath = "tpm" }, "auth_path"},
		"auth path with ..":    {func(c *Config) { c.AuthPath = "auth/../sys" }, "auth_path"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			config := Config{Addresses: []string{"https://a:8200"}, CAFile: ca, AuthPath: "auth/tpm"}
			tc.mutate(&config)
			_, err := New(config)
			if err == nil || !strings.Contains(err.Error(), tc.wantErr) {
				t.Fatalf("error %v, want one about %q", err, tc.wantErr)
			}
			if strings.Contains(err.Error(), "\x1b") {
				t.Errorf("error %q", err)
			}
		})
	}
}

// TestClientIgnoresEnvironment sets hostile values for all environment variables that OpenBao's
// library or the standard library would read.
func TestClientIgnoresEnvironment(t *testing.T) {
	decoy := newFakeNode(t, healthyHandler)
	hostileEnv := map[string]string{
		"ADDR": decoy.URL, "AGENT_ADDR": decoy.URL, "SKIP_VERIFY": "true", "TOKEN": "s.hostile", "NAMESPACE": "hostile",
		"CACERT": "/nonexistent", "CACERT_BYTES": "x", "CAPATH": "/nonexistent", "CLIENT_CERT": "/nonexistent", "CLIENT_KEY": "/nonexistent",
		"CLIENT_TIMEOUT": "1ns", "TLS_SERVER_NAME": "hostile.example", "WRAP_TTL": "5m", "MAX_RETRIES": "9", "MFA": "x:y",
		"RATE_LIMIT": "garbage", "HTTP_PROXY": decoy.URL, "PROXY_ADDR": decoy.URL, "SRV_LOOKUP": "true", "DISABLE_REDIRECTS": "false",
	}
	for name, value := range hostileEnv {
		t.Setenv("BAO_"+name, value)
		t.Setenv("VAULT_"+name, value)
	}
	for _, name := range []string{"HTTPS_PROXY", "https_proxy", "ALL_PROXY", "HTTP_PROXY"} {
		t.Setenv(name, decoy.URL)
	}
	n, other := newFakeNode(t, healthyHandler), newSelfSignedNode(t, func(*x509.Certificate) {})
	t.Setenv("SSL_CERT_FILE", writeCAFile(t, other))
	client := newClientForNodes(t, n)
	if client.transport.Proxy != nil {
		t.Error("a proxy may be used")
	}
	_, node, err := client.Challenge(t.Context(), challengeRequest())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Login(t.Context(), node, loginRequest(node)); err != nil {
		t.Fatal(err)
	}
	for _, r := range n.receivedRequests() {
		for _, name := range []string{"X-Vault-Token", "X-Vault-Namespace", "X-Vault-Mfa", "X-Vault-Wrap-Ttl"} {
			if value := r.header.Get(name); value != "" {
				t.Errorf("%s: header %s: %s", r.path, name, value)
			}
		}
	}
	if len(decoy.receivedRequests()) != 0 {
		t.Error("the address from the environment received a request")
	}
	clientWithOtherCA := newTestClient(t, Config{Addresses: []string{other.URL}, CAFile: writeCAFile(t, n), AuthPath: "auth/tpm"})
	if _, _, err := clientWithOtherCA.Challenge(t.Context(), challengeRequest()); asError(t, err).Kind != KindUnknownCA {
		t.Errorf("a server that only the environment trusts: %v", err)
	}
}
