// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A caRotation is a fixture for replacing two CAs. The server CA is a root and an intermediate,
// each in its own PKI mount. The client CA is only a root. In all arrays, index 0 is the previous
// CA and index 1 is the next CA.
type caRotation struct {
	*testEnv
	verifier, tenant *testHost
	serverRoots      [2][]byte // PEM root certificates of the server CAs
	intermediates    [2][]byte
	issuerIDs        [2]string // OpenBao issuer IDs of the intermediates
	clientRoots      [2][]byte // PEM root certificates of the client CAs
}

const (
	rotationRootMount, rotationIntMount, rotationClientsMount = "pki_turn_root", "pki_turn", "pki_turn_clients"
	serverCAFile                                              = "/etc/omen-agent/servers-ca.pem"
)

var caNames = [2]string{"first", "second"}

// TestManualCARotation replaces both CAs without cross certificates. It first distributes the new
// roots, then issues leaves from the new CAs, and finally removes the old roots. A real Keylime
// verifier and keylime_tenant validate the result at each stage.
func TestManualCARotation(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	r := newCARotation(ctx, t, env)
	r.installTrustAnchors(t, 0)
	renew(ctx, t, r.verifier.Host, 0)
	renew(ctx, t, r.tenant.Host, 0)
	r.checkClientAccepted(ctx, t, 0)
	r.createNextCAs(ctx, t)
	r.checkClientRejected(ctx, t, 1) // the verifier does not trust the new CA yet

	r.installTrustAnchors(t, 0, 1)
	renew(ctx, t, r.verifier.Host, 0)
	renew(ctx, t, r.tenant.Host, 0)
	r.checkIssuers(t, 0, 0)

	r.setDefaultIssuer(ctx, t, rotationClientsMount, caNames[1])
	renew(ctx, t, r.tenant.Host, 0) // the verifier needs no further renewal
	r.checkIssuers(t, 0, 1)
	r.checkClientAccepted(ctx, t, 1)
	r.setDefaultIssuer(ctx, t, rotationIntMount, r.issuerIDs[1])
	renew(ctx, t, r.verifier.Host, 0) // the tenant already trusts the new intermediate
	r.checkIssuers(t, 1, 1)
	r.checkTenantConnects(ctx, t)

	// Switching back to the previous CA must still work.
	r.setDefaultIssuer(ctx, t, rotationClientsMount, caNames[0])
	renew(ctx, t, r.tenant.Host, 0)
	r.checkIssuers(t, 1, 0)
	r.checkClientAccepted(ctx, t, 0)
	r.setDefaultIssuer(ctx, t, rotationClientsMount, caNames[1])
	renew(ctx, t, r.tenant.Host, 0)

	r.installTrustAnchors(t, 1)
	renew(ctx, t, r.verifier.Host, 0)
	renew(ctx, t, r.tenant.Host, 0)
	r.checkTenantConnects(ctx, t)
	r.checkClientRejected(ctx, t, 0)
}

// newCARotation creates the initial CAs, and two hosts that get their certificates from them: a
// Keylime verifier, and an operator's workstation with keylime_tenant.
func newCARotation(ctx context.Context, t *testing.T, env *testEnv) *caRotation {
	t.Helper()
	r := &caRotation{testEnv: env, verifier: env.addHost(ctx, t, "turn", testnet.Verifier), tenant: env.addHost(ctx, t, "desk", testnet.Tenant)}
	for _, mount := range []string{rotationRootMount, rotationIntMount, rotationClientsMount} {
		env.baoWrite(ctx, t, "sys/mounts/"+mount, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
	}
	r.createCAs(ctx, t, 0, "generate")
	policies := map[string]string{}
	for path, source := range map[string]string{
		rotationIntMount + "/roles/turn.server": "pki_int/roles/turn.server", rotationClientsMount + "/roles/turn.client": testnet.ClientCAMount + "/roles/turn.client",
		rotationClientsMount + "/roles/desk.client": testnet.ClientCAMount + "/roles/desk.client",
	} {
		env.baoWrite(ctx, t, path, env.baoRead(ctx, t, source))
		host, _, _ := strings.Cut(strings.SplitAfter(path, "/roles/")[1], ".")
		policies[host] += "path \"" + strings.Replace(path, "/roles/", "/sign/", 1) + "\" { capabilities = [\"update\"] }\n"
	}
	for _, h := range []*testHost{r.verifier, r.tenant} {
		env.baoWrite(ctx, t, "sys/policies/acl/omen-host-"+h.Name, map[string]any{"policy": policies[h.Name]})
		text := strings.NewReplacer(`"pki_int"`, `"`+rotationIntMount+`"`, `"`+testnet.ClientCAMount+`"`, `"`+rotationClientsMount+`"`,
			"\nclient_ca", "\nserver_ca = \""+serverCAFile+"\"\nclient_ca").Replace(h.AgentTOML(h.certificates))
		must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(text), 0o644))
	}
	return r
}

func (r *caRotation) createNextCAs(ctx context.Context, t *testing.T) {
	r.createCAs(ctx, t, 1, "rotate")
}

// createCAs creates the CAs with index n. Only the first CA in a mount becomes its default issuer.
func (r *caRotation) createCAs(ctx context.Context, t *testing.T, n int, action string) {
	t.Helper()
	request := func(name string) map[string]any {
		return map[string]any{"common_name": name + " " + caNames[n], "issuer_name": caNames[n], "key_type": "ec", "key_bits": 256, "ttl": "8760h"}
	}
	r.serverRoots[n] = r.writeForCertificate(ctx, t, rotationRootMount+"/root/"+action+"/internal", request("Root"))
	r.clientRoots[n] = r.writeForCertificate(ctx, t, rotationClientsMount+"/root/"+action+"/internal", request("Clients"))
	csr := must.Get(r.Network.Bao.Write(ctx, rotationIntMount+"/intermediate/generate/internal", map[string]any{"common_name": "Intermediate " + caNames[n], "key_type": "ec", "key_bits": 256}))(t)
	r.intermediates[n] = r.writeForCertificate(ctx, t, rotationRootMount+"/issuer/"+caNames[n]+"/sign-intermediate", map[string]any{
		"csr": csr.Data["csr"], "common_name": "Intermediate " + caNames[n], "ttl": "4380h", "max_path_length": 0,
	})
	response := must.Get(r.Network.Bao.Write(ctx, rotationIntMount+"/intermediate/set-signed", map[string]any{"certificate": string(r.intermediates[n])}))(t)
	imported, _ := response.Data["imported_issuers"].([]any)
	if len(imported) != 1 {
		t.Fatalf("imported %v", response.Data)
	}
	r.issuerIDs[n], _ = imported[0].(string)
}

func (r *caRotation) writeForCertificate(ctx context.Context, t *testing.T, path string, data map[string]any) []byte {
	t.Helper()
	response := must.Get(r.Network.Bao.Write(ctx, path, data))(t)
	text, _ := response.Data["certificate"].(string)
	return []byte(text + "\n")
}

// setDefaultIssuer selects the CA that mount issues from.
func (r *caRotation) setDefaultIssuer(ctx context.Context, t *testing.T, mount, issuer string) {
	t.Helper()
	r.baoWrite(ctx, t, mount+"/config/issuers", map[string]any{"default": issuer})
}

// installTrustAnchors makes both hosts trust exactly the CAs with the given indexes. It also
// installs the intermediates, because Keylime agents do not send them.
func (r *caRotation) installTrustAnchors(t *testing.T, indexes ...int) {
	t.Helper()
	files := map[string][]byte{}
	for _, n := range indexes {
		files[testnet.AnchorFile] = append(files[testnet.AnchorFile], r.serverRoots[n]...)
		files[testnet.ClientCAAnchorFile] = append(files[testnet.ClientCAAnchorFile], r.clientRoots[n]...)
		files[serverCAFile] = append(files[serverCAFile], slices.Concat(r.intermediates[n], r.serverRoots[n])...)
	}
	for name, text := range files {
		for _, h := range []*testHost{r.verifier, r.tenant} {
			must.OK(t, h.WriteFile(name, text, 0o644))
		}
	}
}

// checkTenantConnects checks that keylime_tenant can list the verifier's agents.
func (r *caRotation) checkTenantConnects(ctx context.Context, t *testing.T) {
	t.Helper()
	result := must.Get(r.tenant.KeylimeTenant(ctx, "-c", "cvlist", "-v", r.verifier.IP, "-vp", "8881"))(t)
	if !strings.Contains(result.Stdout, `"uuids"`) {
		t.Errorf("unexpected keylime_tenant output:\n%s%s", result.Stdout, result.Stderr)
	}
}

// checkIssuers checks which CAs issued the installed certificates. server is the expected CA index
// for the verifier's certificate, and client is the index for the tenant's.
func (r *caRotation) checkIssuers(t *testing.T, server, client int) {
	t.Helper()
	if got := must.Get(r.verifier.InstalledCertificate("verifier"))(t).Issuer.CommonName; got != "Intermediate "+caNames[server] {
		t.Errorf("the verifier's certificate has the unexpected issuer %s", got)
	}
	if got := must.Get(r.tenant.InstalledCertificate("tenant"))(t).Issuer.CommonName; got != "Clients "+caNames[client] {
		t.Errorf("the tenant's certificate has the unexpected issuer %s", got)
	}
}

func (r *caRotation) checkClientRejected(ctx context.Context, t *testing.T, n int) {
	t.Helper()
	err := r.handshake(ctx, t, n)
	// Retry on ECONNRESET, because the TCP reset can arrive before the client has read the TLS
	// alert.
	for range 20 {
		if !errors.Is(err, syscall.ECONNRESET) {
			break
		}
		err = r.handshake(ctx, t, n)
	}
	if err == nil || !strings.Contains(err.Error(), "unknown certificate authority") {
		t.Errorf("a client of the %s CA: %v", caNames[n], err)
	}
}

func (r *caRotation) checkClientAccepted(ctx context.Context, t *testing.T, n int) {
	t.Helper()
	if err := r.handshake(ctx, t, n); err != nil {
		t.Errorf("a client of the %s CA: %v", caNames[n], err)
	}
}

// handshake connects to the verifier with a new client certificate from the CA with index n. It
// returns nil if the verifier accepts the certificate.
func (r *caRotation) handshake(ctx context.Context, t *testing.T, n int) error {
	t.Helper()
	response := must.Get(r.Network.Bao.Write(ctx, rotationClientsMount+"/issuer/"+caNames[n]+"/issue/desk.client", map[string]any{
		"common_name": r.tenant.names.Client[0], "ttl": "1h",
	}))(t)
	certificate, _ := response.Data["certificate"].(string)
	key, _ := response.Data["private_key"].(string)
	client := must.Get(tls.X509KeyPair([]byte(certificate), []byte(key)))(t)
	dialer := &tls.Dialer{Config: &tls.Config{
		MinVersion:           tls.VersionTLS12,
		InsecureSkipVerify:   true, //nolint:gosec // this tests only whether the server accepts the client
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &client, nil },
	}}
	conn, err := dialer.DialContext(ctx, "tcp", r.verifier.address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	// In TLS 1.3, the server validates the client certificate after the client has finished its
	// handshake, so a rejection only shows up on a read.
	must.OK(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	// The write fails if the server has already closed the connection. Ignore that, because the
	// server's alert can still be read.
	_, _ = io.WriteString(conn, "GET /version HTTP/1.0\r\n\r\n")
	_, err = conn.Read(make([]byte, 1))
	var timeout net.Error
	if errors.As(err, &timeout) && timeout.Timeout() {
		t.Fatal("the verifier did not respond")
	}
	return err
}
