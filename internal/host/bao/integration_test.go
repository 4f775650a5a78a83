// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/issuer"
)

// The names and addresses of host B deliberately resemble those of host A, as prefixes, suffixes or
// substrings. The hosts share only localhost and the loopback addresses.
var (
	hostA = testHost{
		name:     "web",
		domains:  []string{"web.example", "localhost"},
		ipRanges: []string{"10.10.2.6/32", "fd00::6/128", "127.0.0.1/32", "::1/128"},
		uris:     []string{"spiffe://example.org/web"},
	}
	hostB = testHost{
		name:     "web1",
		domains:  []string{"web1.example", "web.example.org", "db.web.example", "myweb.example", "localhost"},
		ipRanges: []string{"10.10.2.62/32", "10.10.2.7/32", "fd00::62/128", "127.0.0.1/32", "::1/128"},
		uris:     []string{"spiffe://example.org/web1"},
	}
)

// TestOpenBao runs all tests that need a real OpenBao server. They share one instance.
func TestOpenBao(t *testing.T) {
	testenv.Require(t, testnet.Setup(), testenv.Program("openssl"))
	server := startOpenBao(t)
	tokenA, tokenB := server.enrol(t, hostA), server.enrol(t, hostB)
	client := newTestClient(t, Config{Addresses: []string{server.address}, CAFile: server.caFile, AuthPath: "auth/tpm"})
	client.timing = timing{retryWindow: 10 * time.Second, requestTimeout: 10 * time.Second, hedgeDelay: 10 * time.Second, connectedHedgeDelay: 10 * time.Second, retryInterval: time.Second}
	node := client.Nodes()[0]
	anchors, err := issuer.ParseAnchors([]byte(server.rootPEM))
	if err != nil {
		t.Fatal(err)
	}
	s := &serverFixture{server: server, client: client, anchors: anchors}
	s.sessions = map[string]*Session{
		"web":  {Token: tokenA, Host: "web", Node: node},
		"web1": {Token: tokenB, Host: "web1", Node: node},
	}
	t.Run("issue", s.testIssue)
	t.Run("host isolation", s.testHostIsolation)
	t.Run("own e-mail address", s.testOwnEmailAddress)
	t.Run("tickets", s.testTickets)
	t.Run("ticket paths", s.testTicketPaths)
	t.Run("largest login", s.testMaxSizeLogin)
	t.Run("errors", s.testErrors)
	t.Run("read PKI role", s.testPKIRole)
	t.Run("namespaces", s.testNamespaces)
	t.Run("KV responses", s.testKVResponses)
	t.Run("CRL", s.testCRL)
	t.Run("CA expires first", s.testCAExpiresBeforeCertificate)
	t.Run("root cross-signed", s.testCrossSignedRoot)
	t.Run("sealed", s.testSealedServer) // must run last, because it seals the server
}

func parseAddrs(texts ...string) []netip.Addr {
	var addrs []netip.Addr
	for _, text := range texts {
		addrs = append(addrs, netip.MustParseAddr(text))
	}
	return addrs
}

// testIssue checks that each host can obtain a valid certificate for all of its own names. The
// cases for host B are a control for testHostIsolation: they show that the names denied to host A
// are otherwise valid.
func (s *serverFixture) testIssue(t *testing.T) {
	tests := map[string]struct {
		host    string
		request issuer.Request
	}{
		"server of A": {"web", issuer.Request{CommonName: "web.example", DNS: []string{"localhost"}, Usage: issuer.ServerAuth,
			IP: parseAddrs("10.10.2.6", "fd00::6", "127.0.0.1", "::1")}},
		"client of A":    {"web", issuer.Request{CommonName: "web.example", Usage: issuer.ClientAuth}},
		"X509-SVID of A": {"web", issuer.Request{CommonName: "web.example", URI: "spiffe://example.org/web", Usage: issuer.ServerAuth}},
		"server of B": {"web1", issuer.Request{CommonName: "web1.example", Usage: issuer.ServerAuth,
			DNS: []string{"web.example.org", "db.web.example", "myweb.example"}, IP: parseAddrs("10.10.2.62", "10.10.2.7", "fd00::62")}},
		"X509-SVID of B": {"web1", issuer.Request{CommonName: "web.example.org", URI: "spiffe://example.org/web1", Usage: issuer.ClientAuth}},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			tc.request.Name = "test"
			tc.request.TTL = 12 * time.Hour
			issued, err := s.issue(t, tc.host, tc.request)
			if err != nil {
				t.Fatal(err)
			}
			if remaining := time.Until(issued.NotAfter); remaining < 11*time.Hour || remaining > 12*time.Hour {
				t.Errorf("expires in %s, want 12 h", remaining)
			}
			opensslVerify(t, issued)
		})
	}
}

// issue follows the same steps as the agent: it generates a key and a CSR, sends the CSR to
// OpenBao, and validates the response.
func (s *serverFixture) issue(t *testing.T, host string, request issuer.Request) (*issuer.Issued, error) {
	t.Helper()
	key, err := issuer.NewKey(t.Context(), issuer.ModeFile, nil)
	if err != nil {
		t.Fatal(err)
	}
	csr, err := key.CSR(request)
	if err != nil {
		t.Fatal(err)
	}
	signed, err := s.client.Sign(t.Context(), s.sessions[host], "pki_int", host+"."+request.Usage.String(), csr, request.TTL)
	if err != nil {
		return nil, err
	}
	return issuer.Verify(issuer.Reply(*signed), request, key.SPKI(), s.anchors, time.Now())
}

// opensslVerify verifies the issued chain with openssl verify -x509_strict.
func opensslVerify(t *testing.T, issued *issuer.Issued) {
	t.Helper()
	if _, err := exec.LookPath("openssl"); err != nil {
		t.Fatal("no openssl: apt-get install openssl")
	}
	dir := t.TempDir()
	chain, ca := filepath.Join(dir, "chain.pem"), filepath.Join(dir, "ca.pem")
	for path, text := range map[string][]byte{chain: issued.ChainPEM, ca: issued.CAPEM} {
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	output, err := exec.Command("openssl", "verify", "-x509_strict", "-CAfile", ca, chain).CombinedOutput()
	if err != nil {
		t.Errorf("openssl verify: %v\n%s", err, output)
	}
}

// testErrors checks the classification of error messages from the real server.
func (s *serverFixture) testErrors(t *testing.T) {
	ctx := t.Context()
	_, _, err := s.client.Challenge(ctx, challengeRequest())
	if e := asError(t, err); e.Kind != KindDenied || e.Retryable() || !strings.Contains(e.Hint(), "auth_path") {
		t.Errorf("no auth method there: %v", err)
	}
	request := issuer.Request{Name: "test", CommonName: "web1.example", Usage: issuer.ServerAuth, TTL: time.Hour}
	_, err = s.issue(t, "web", request)
	if e := asError(t, err); e.Kind != KindRejected || !strings.Contains(e.Message, "web1.example not allowed by this role") {
		t.Errorf("name of another host: %v", err)
	}
	request.CommonName = "web.example"
	request.IP = parseAddrs("10.10.2.62")
	_, ipErr := s.issue(t, "web", request)
	if !IsNameNotAllowed(err) || !IsNameNotAllowed(ipErr) {
		t.Errorf("not recognized as a disallowed name: %v; %v", err, ipErr)
	}
	badSession := *s.sessions["web"]
	badSession.Token, err = newToken("b.not-a-token")
	if err != nil {
		t.Fatal(err)
	}
	_, err = s.client.Sign(ctx, &badSession, "pki_int", "web.server", []byte("x"), time.Hour)
	if e := asError(t, err); e.Kind != KindDenied || strings.Contains(e.Error(), "not-a-token") {
		t.Errorf("no token: %v", err)
	}
	health := s.client.Health(ctx)[0]
	if health.Err != nil || health.Sealed || !strings.HasPrefix(health.Version, "2.") {
		t.Errorf("health %+v", health)
	}
	untrusting := newTestClient(t, Config{Addresses: []string{s.server.address}, CAFile: writeCAFile(t, newFakeNode(t, healthyHandler)), AuthPath: "auth/tpm"})
	_, _, err = untrusting.Challenge(ctx, challengeRequest())
	if e := asError(t, err); e.Kind != KindUnknownCA || e.ServedCA == nil {
		t.Errorf("unknown CA: %v", err)
	}
}

// testPKIRole adds the rule suggested by the error hint to a host's policy. The host must then be
// able to read its own PKI role, but not the role of another host.
func (s *serverFixture) testPKIRole(t *testing.T) {
	read := func(role string) (*pkirole.Role, error) {
		return s.client.ReadPKIRole(t.Context(), s.sessions["web"], "pki_int", role)
	}
	policy, _ := s.server.read(t, "sys/policies/acl/omen-host-web")["policy"].(string)
	for _, role := range []string{"web.server", "web.none"} {
		_, err := read(role)
		e := asError(t, err)
		_, line, found := strings.Cut(e.Hint(), ": ")
		if e.Kind != KindDenied || !e.Permanent() || !found {
			t.Fatalf("%v: %s", err, e.Hint())
		}
		policy += "\n" + line
	}
	s.server.write(t, "sys/policies/acl/omen-host-web", map[string]any{"policy": policy})
	role, err := read("web.server")
	if err != nil || !slices.Equal(role.Domains, hostA.domains) || !slices.Equal(role.AllowedCIDRs, hostA.ipRanges) || !role.AllowBareDomains || role.AllowAnyName {
		t.Errorf("%+v, %v", role, err)
	}
	if _, err := read("web1.server"); asError(t, err).Kind != KindDenied {
		t.Errorf("role of another host: %v", err)
	}
	if _, err := read("web.none"); asError(t, err).Kind != KindRejected || !strings.Contains(asError(t, err).Hint(), "the PKI role does not exist") {
		t.Errorf("missing role: %v", err)
	}
	if _, err := read("../sign/web.server"); err == nil || errors.As(err, new(*Error)) {
		t.Errorf("path as role name: %v", err)
	}
}

func (s *serverFixture) testSealedServer(t *testing.T) {
	if err := s.server.admin.Sys().Seal(); err != nil {
		t.Fatal(err)
	}
	s.client.timing.retryWindow = 2 * time.Second
	_, _, err := s.client.Challenge(t.Context(), challengeRequest())
	if e := asError(t, err); e.Kind != KindSealed || !e.Retryable() || e.Hint() == "" {
		t.Errorf("challenge: %v", err)
	}
	if health := s.client.Health(t.Context())[0]; health.Err != nil || !health.Sealed {
		t.Errorf("health %+v", health)
	}
}
