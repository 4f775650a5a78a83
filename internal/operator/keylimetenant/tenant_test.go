// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/testtpm"
	"funlab.casa/omen/tss2"
)

// fixture is a tenant's configuration, and one server that acts as verifier, registrar and agent.
type fixture struct {
	dir, port string
	ca        *testca.CA
	chain     []byte
	responses map[string]string // keyed by path
}

func newFixture(t *testing.T, name string, ips ...string) *fixture {
	t.Helper()
	f := &fixture{dir: t.TempDir(), ca: testca.New(t, "ca"), responses: map[string]string{"/version": `{"results": {"supported_version": "2.2", "current_version": "2.2"}}`}}
	chain, key := f.ca.Issue(t, testca.LeafOptions{Name: name, IPs: ips, Usages: testca.ServerUsage()})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet || f.responses[r.URL.Path] == "" {
			w.WriteHeader(http.StatusNotFound)
		}
		io.WriteString(w, f.responses[r.URL.Path])
	}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{must.Get(tls.X509KeyPair(chain, key))(t)}, ClientAuth: tls.RequireAnyClientCert}
	server.StartTLS()
	t.Cleanup(server.Close)
	f.chain, f.port = chain, must.Get(url.Parse(server.URL))(t).Port()

	chain, key = f.ca.Issue(t, testca.LeafOptions{Name: "tenant", Usages: testca.ClientUsage()})
	f.write(t, "client-cert.crt", chain)
	f.write(t, "client-private.pem", key)
	f.write(t, "server-cert.crt", chain) // differs from the server's certificate
	f.write(t, "ca.crt", f.ca.Bundle())
	f.write(t, "conf", []byte("[tenant]\ntls_dir = .\ntrusted_server_ca = ['ca.crt']\n[verifier]\ntls_dir = .\n"))
	for key, value := range map[string]string{"DIR": f.dir, "TENANT_CONFIG": f.dir + "/conf", "VERIFIER_CONFIG": f.dir + "/conf", "TENANT_VERIFIER_PORT": f.port, "TENANT_REGISTRAR_PORT": f.port} {
		t.Setenv("KEYLIME_"+key, value)
	}
	return f
}

func (f *fixture) write(t *testing.T, name string, content []byte) {
	t.Helper()
	must.OK(t, os.WriteFile(filepath.Join(f.dir, name), content, 0o600))
}

func TestOpenAuthenticatesVerifier(t *testing.T) {
	wantRefusal := func(want string) {
		t.Helper()
		if _, err := Open(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	f := newFixture(t, "web.example.test")
	wantRefusal("may not be the verifier")
	f.write(t, "server-cert.crt", f.chain)
	must.Get(Open(t.Context()))(t).Close()

	f = newFixture(t, "server")
	must.Get(Open(t.Context()))(t).Close()
	f.write(t, "ca.crt", testca.New(t, "other").Bundle())
	wantRefusal("unknown authority")
}

func TestRemoteServerNeedsItsNameUnderOmensCA(t *testing.T) {
	c := config{keylime.Settings{"tls_dir": keylime.CertsDir}}
	var presented x509.Certificate
	presented.Subject.CommonName = "server"
	for host, want := range map[string]bool{"192.0.2.1": false, "127.0.0.1": true} {
		if got := c.isServerByOtherName(host, &presented, false); got != want {
			t.Errorf("%s: got %t", host, got)
		}
	}
}

func TestOpenDecryptsKey(t *testing.T) {
	testenv.Require(t, testenv.Program("openssl"))
	f := newFixture(t, "server")
	f.write(t, "client-private.pem", must.Get(exec.Command("openssl", "pkey", "-aes256", "-passout", "pass:secret", "-in", f.dir+"/client-private.pem").Output())(t))
	t.Setenv("KEYLIME_TENANT_CLIENT_KEY_PASSWORD", "secret")
	must.Get(Open(t.Context()))(t).Close()
}

func TestClientKeyMayBeInTPM(t *testing.T) {
	device := testtpm.Start(t)
	key := device.NewKey()
	public := must.Get(must.Get(tss2.Parse(key))(t).PublicKey())(t)
	f := newFixture(t, "server")
	f.write(t, "client-private.pem", key)
	f.write(t, "client-cert.crt", f.ca.IssueForKey(t, testca.LeafOptions{Name: "tenant"}, public))
	certificate := must.Get(must.Get(loadConfig(keylime.Tenant))(t).clientCertificate(t.Context(), device.Device()))(t)
	digest := sha256.Sum256(nil)
	if !ecdsa.VerifyASN1(public, digest[:], must.Get(certificate.PrivateKey.(crypto.Signer).Sign(nil, digest[:], crypto.SHA256))(t)) {
		t.Error("the signature is invalid")
	}
}

func fetchLog(t *testing.T) keylimeapi.Log {
	t.Helper()
	tenant := must.Get(Open(t.Context()))(t)
	defer tenant.Close()
	return must.Get(tenant.IMALog(t.Context(), "a"))(t)
}

func TestLargePullLogIsComplete(t *testing.T) {
	f := newFixture(t, "keylime.example.test", "127.0.0.1")
	want := strings.Repeat("x", 1<<20+1)
	f.responses["/v2.2/agents/a"] = fmt.Sprintf(`{"results": {"operational_state": 9, "ip": "127.0.0.1", "port": %s, "mtls_cert": %q}}`, f.port, f.chain)
	f.responses["/v2.2/quotes/integrity"] = `{"results": {"ima_measurement_list": "` + want + `"}}`
	if got := fetchLog(t); got != (keylimeapi.Log{Text: want}) {
		t.Errorf("got %d bytes, and the gap %q", len(got.Text), got.Gap)
	}
}

func TestPushLogCoversCurrentBootOrHasGap(t *testing.T) {
	for _, tc := range []struct{ status, deleted, text, gap string }{
		{"PASS", "", "boot\nnew\n", ""},
		{"PASS", "1", "new\n", "do not reach back"},
		{"TIMEOUT", "", "boot\nnew\n", "not attested"},
	} {
		f := newFixture(t, "server")
		f.responses["/v2.2/agents/a"] = fmt.Sprintf(`{"results": {"operational_state": null, "ip": null, "port": null, "attestation_status": %q, "last_successful_attestation": %d}}`, tc.status, time.Now().Unix())
		const prefix = "/v3.0/agents/a/attestations/"
		for index, entries := range []string{"earlier boot", "boot", "new"} {
			f.responses[prefix+strconv.Itoa(index)] = fmt.Sprintf(`{"data": {"links": {"self": "/%d"}, "attributes": {"evidence": [
				{"evidence_type": "ima_log", "chosen_parameters": {"starting_offset": %d}, "data": {"entries": %q}}]}}}`, index, max(index-1, 0), entries)
		}
		f.responses[prefix+"latest"] = f.responses[prefix+"2"]
		delete(f.responses, prefix+tc.deleted)
		if got := fetchLog(t); got.Text != tc.text || !strings.Contains(got.Gap, tc.gap) || tc.gap == "" && got.Gap != "" {
			t.Errorf("%+v: got %+v", tc, got)
		}
	}
}
