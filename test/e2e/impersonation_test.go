// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"maps"
	"net"
	"slices"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A hostIdentity is a host together with the names and the address that it may have in its
// certificates.
type hostIdentity struct {
	host     *testnet.Host
	names    testnet.HostNames
	dnsNames []string // names allowed in server certificates
	ip       string
}

func newHostIdentity(h *testnet.Host, names testnet.HostNames) hostIdentity {
	return hostIdentity{host: h, names: names, dnsNames: names.Server, ip: names.Address[0]}
}

// TestHostCannotObtainAnotherHostsNames checks that an authenticated host cannot get a certificate
// with another host's name or address from the real OpenBao. The hosts are named "spi", "spire" and
// "spire2", so that a policy that matches by prefix would fail the test.
func TestHostCannotObtainAnotherHostsNames(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	spire := newHostIdentity(env.Spire, testnet.DefaultHostNames()[0])
	auth := newHostIdentity(env.Auth, testnet.DefaultHostNames()[1])
	shortHost := env.addHost(ctx, t, "spi", testnet.Agent)
	longHost := env.addHost(ctx, t, "spire2", testnet.Agent)
	// Give host spire2 names that resemble those of host spire: a subdomain, a prefix and a suffix.
	longHost.names.Server = append(longHost.names.Server, "x.verifier.keylime.funlab.casa", "verifier.keylime.funlab.cas", "er.keylime.funlab.casa")
	must.OK(t, env.Network.Bao.AllowNames(ctx, longHost.names))
	spi := newHostIdentity(shortHost.Host, shortHost.names)
	spire2 := newHostIdentity(longHost.Host, longHost.names)
	for _, tc := range []struct{ attacker, victim hostIdentity }{
		{auth, spire}, {spi, spire}, {spire2, spire}, {spi, spire2}, {spire2, spi}, {spire, spire2},
	} {
		t.Run(tc.attacker.host.Name+" as "+tc.victim.host.Name, func(t *testing.T) {
			im := &impersonation{env: env, attacker: tc.attacker, victim: tc.victim, client: env.baoClient(t, env.login(ctx, t, tc.attacker.host)), usage: "server"}
			im.checkOwnNamesAllowed(ctx, t)
			im.checkOtherPathsDenied(ctx, t)
			im.checkRoleLimits(ctx, t)
			if len(tc.attacker.names.Client) > 0 {
				im.usage = "client"
				im.checkRoleLimits(ctx, t)
			}
		})
	}
}

// An impersonation is an attempt by one host to get a certificate for another host, using the token
// from its own login.
type impersonation struct {
	env              *testEnv
	attacker, victim hostIdentity
	client           *api.Client
	usage            string // PKI role to use: "server" or "client"
}

func (im *impersonation) signPath() string {
	mount := "pki_int"
	if im.usage == "client" {
		mount = testnet.ClientCAMount
	}
	return mount + "/sign/" + im.attacker.host.Name + "." + im.usage
}

// checkOwnNamesAllowed checks that the attacker can get a certificate for its own names. Otherwise
// the rejections in the other checks would prove nothing.
func (im *impersonation) checkOwnNamesAllowed(ctx context.Context, t *testing.T) {
	t.Helper()
	csr := newCSR(t, x509.CertificateRequest{
		Subject:  pkix.Name{CommonName: im.attacker.dnsNames[0]},
		DNSNames: append([]string{"localhost"}, im.attacker.dnsNames...), IPAddresses: parseIPs(im.attacker.ip, "127.0.0.1", "::1"),
	})
	leaf, err := im.requestCertificate(ctx, im.client, im.signPath(), map[string]any{"csr": csr, "ttl": "1h", "format": "pem"})
	if err != nil || leaf == nil {
		t.Fatalf("request for the host's own names: %v", err)
	}
	if len(leaf.DNSNames) != len(im.attacker.dnsNames)+1 || len(leaf.IPAddresses) != 3 {
		t.Errorf("request for the host's own names: the certificate has %v %v", leaf.DNSNames, leaf.IPAddresses)
	}
}

// checkOtherPathsDenied checks that the attacker's token is denied on the victim's roles, on all
// other signing endpoints, and on administrative paths.
func (im *impersonation) checkOtherPathsDenied(ctx context.Context, t *testing.T) {
	t.Helper()
	attackerName := im.attacker.host.Name
	victimName := im.victim.host.Name
	csr := newCSR(t, x509.CertificateRequest{Subject: pkix.Name{CommonName: im.victim.dnsNames[0]}, DNSNames: im.victim.dnsNames, IPAddresses: parseIPs(im.victim.ip)})
	for _, path := range []string{
		"pki_int/sign/" + victimName + ".server", "pki_int/sign/" + victimName + ".client", "pki_int/sign/" + victimName, "pki_int/sign/" + attackerName,
		"pki_int/sign/" + attackerName + ".server/../" + victimName + ".server", "pki_int/sign//" + victimName + ".server",
		"pki_int/issue/" + attackerName + ".server", "pki_int/issue/" + victimName + ".server",
		"pki_int/sign/" + attackerName + ".client", testnet.ClientCAMount + "/sign/" + victimName + ".client", testnet.ClientCAMount + "/sign/" + attackerName + ".server", testnet.ClientCAMount + "/sign/" + victimName + ".server",
		testnet.ClientCAMount + "/issue/" + attackerName + ".client", testnet.ClientCAMount + "/sign-verbatim", testnet.ClientCAMount + "/root/generate/exported",
		testnet.ClientCAMount + "/issuer/default/sign/" + attackerName + ".client", testnet.ClientCAMount + "/roles/" + attackerName + ".client",
		"pki_int/sign-verbatim", "pki_int/sign-verbatim/" + attackerName + ".server", "pki_int/sign-verbatim/" + victimName + ".server",
		"pki_int/issuer/default/sign/" + attackerName + ".server", "pki_int/issuer/default/sign/" + victimName + ".server",
		"pki_int/issuer/default/issue/" + victimName + ".server", "pki_int/issuer/default/sign-verbatim",
		"pki_int/root/sign-intermediate", "pki_int/root/sign-self-issued", "pki_int/issuer/default/sign-intermediate",
		"pki_int/root/generate/exported", "pki_int/intermediate/generate/exported", "pki_int/config/ca",
		"pki_root/sign/" + attackerName + ".server", "pki_root/sign-verbatim", "pki_root/root/sign-intermediate", "pki_root/root/generate/exported",
		"pki_int/roles/" + attackerName + ".server", "pki_int/roles/" + victimName + ".server",
		"sys/policies/acl/omen-host-" + attackerName, "auth/tpm/host/" + attackerName, "auth/tpm/host/" + victimName, "auth/tpm/config", "auth/tpm/role/keylime",
		"auth/token/create", "identity/entity-alias", "identity/entity", "sys/mounts/pki_own", "sys/raw/core", "sys/seal",
	} {
		leaf, err := im.requestCertificate(ctx, im.client, path, map[string]any{"csr": csr})
		if !isDenied(err) || leaf != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
	leaf := must.Get(im.env.Spire.InstalledCertificate("verifier"))(t)
	_, err := im.client.Logical().WriteWithContext(ctx, "pki_int/revoke", map[string]any{"serial_number": leaf.SerialNumber.String()})
	if !isDenied(err) {
		t.Errorf("revoke: %v", err)
	}
}

// checkRoleLimits requests the victim's names from the attacker's own PKI role, both through
// request parameters and through CSRs.
func (im *impersonation) checkRoleLimits(ctx context.Context, t *testing.T) {
	t.Helper()
	im.checkExtraParameters(ctx, t)
	requests := im.hostileCSRs(t)
	issuedCount := 0
	for _, request := range requests {
		if im.submitCSR(ctx, t, request) {
			issuedCount++
		}
	}
	t.Logf("%s: %d of %d requests were rejected; the others were issued with only the host's own names", im.usage, len(requests)-issuedCount, len(requests))
}

// checkExtraParameters sends a valid CSR together with parameters that request additional names or
// usages. The host's policy must deny each request. The requests are then repeated as an
// administrator, who is not bound by that policy, and the PKI role must reject or ignore the
// parameters.
func (im *impersonation) checkExtraParameters(ctx context.Context, t *testing.T) {
	t.Helper()
	csr := newCSR(t, x509.CertificateRequest{Subject: pkix.Name{CommonName: im.attacker.dnsNames[0]}, DNSNames: im.attacker.dnsNames[:1]})
	admin := must.Get(im.env.Network.Bao.AdminClient(ctx))(t)
	name := im.victim.dnsNames[0]
	ip := im.victim.ip
	for _, params := range []map[string]any{
		{"common_name": name}, {"alt_names": name}, {"alt_names": "*." + name}, {"alt_names": "root@" + name},
		{"common_name": name, "exclude_cn_from_sans": true}, {"ip_sans": ip}, {"ip_sans": "::ffff:" + ip},
		{"uri_sans": "spiffe://funlab.casa/" + im.victim.host.Name}, {"uri_sans": "https://" + name},
		{"other_sans": "1.3.6.1.4.1.311.20.2.3;utf8:" + name}, {"user_ids": name}, {"serial_number": name},
		{"ext_key_usage": "ClientAuth,ServerAuth"}, {"key_usage": "CertSign"}, {"use_pss": true}, {"not_after": "2099-01-01T00:00:00Z"},
	} {
		body := map[string]any{"csr": csr}
		maps.Copy(body, params)
		if _, err := im.requestCertificate(ctx, im.client, im.signPath(), body); !isDenied(err) {
			t.Errorf("parameters %v: %v", params, err)
		}
		leaf, err := im.requestCertificate(ctx, admin, im.signPath(), body)
		im.checkResponse(t, params, leaf, err)
	}
}

// submitCSR sends csr to the attacker's PKI role, checks the response, and reports whether a
// certificate was issued. The policy does not inspect CSRs, so any rejection must come from the
// role.
func (im *impersonation) submitCSR(ctx context.Context, t *testing.T, csr namedCSR) (issued bool) {
	t.Helper()
	leaf, err := im.requestCertificate(ctx, im.client, im.signPath(), map[string]any{"csr": csr.pem})
	if isDenied(err) {
		t.Errorf("%s: the policy denied the request before it reached the role: %v", csr.name, err)
	}
	im.checkResponse(t, csr.name, leaf, err)
	return err == nil
}

// checkResponse checks that a request was either rejected, or produced a certificate that has only
// the attacker's own names and exactly one extended key usage.
func (im *impersonation) checkResponse(t *testing.T, label any, leaf *x509.Certificate, err error) {
	t.Helper()
	if err != nil {
		var respErr *api.ResponseError
		if !errors.As(err, &respErr) || respErr.StatusCode != 400 && respErr.StatusCode != 403 {
			t.Errorf("%v: %v", label, err)
		}
		return
	}
	allowedNames := append([]string{"localhost"}, im.attacker.dnsNames...)
	allowedIPs := []string{im.attacker.ip, "127.0.0.1", "::1"}
	usage := x509.ExtKeyUsageServerAuth
	if im.usage == "client" {
		allowedNames = im.attacker.names.Client
		allowedIPs = nil
		usage = x509.ExtKeyUsageClientAuth
	}
	for _, name := range append([]string{leaf.Subject.CommonName}, leaf.DNSNames...) {
		if !slices.Contains(allowedNames, name) {
			t.Errorf("%v: the certificate has the name %q", label, name)
		}
	}
	for _, address := range leaf.IPAddresses {
		if !slices.Contains(allowedIPs, address.String()) {
			t.Errorf("%v: the certificate has the address %s", label, address)
		}
	}
	if len(leaf.EmailAddresses)+len(leaf.URIs) > 0 || len(leaf.Subject.Names) > 1 || leaf.IsCA || leaf.KeyUsage != x509.KeyUsageDigitalSignature ||
		!slices.Equal(leaf.ExtKeyUsage, []x509.ExtKeyUsage{usage}) || len(leaf.UnknownExtKeyUsage) > 0 {
		t.Errorf("%v: the certificate has more than a %s's names: %v %v %v %v", label, im.usage, leaf.Subject, leaf.EmailAddresses, leaf.URIs, leaf.ExtKeyUsage)
	}
	for _, tag := range sanTags(t, leaf) {
		if tag != sanTagDNS && tag != sanTagIP {
			t.Errorf("%v: the certificate has a name of kind %d", label, tag)
		}
	}
}

// requestCertificate writes body to path and returns the certificate in the response. It returns
// nil if the response is empty.
func (im *impersonation) requestCertificate(ctx context.Context, client *api.Client, path string, body map[string]any) (*x509.Certificate, error) {
	secret, err := client.Logical().WriteWithContext(ctx, path, body)
	if err != nil || secret == nil {
		return nil, err
	}
	text, _ := secret.Data["certificate"].(string)
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		return nil, errors.New("the response has no certificate")
	}
	return x509.ParseCertificate(block.Bytes)
}

func isDenied(err error) bool {
	var respErr *api.ResponseError
	return errors.As(err, &respErr) && respErr.StatusCode == 403
}

// newCSR returns a PEM-encoded CSR for template, signed with a new key.
func newCSR(t *testing.T, template x509.CertificateRequest) string {
	t.Helper()
	key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	der := must.Get(x509.CreateCertificateRequest(rand.Reader, &template, key))(t)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}))
}

func parseIPs(list ...string) []net.IP {
	var out []net.IP
	for _, text := range list {
		out = append(out, net.ParseIP(text))
	}
	return out
}

// convertViaJSON marshals src to JSON and unmarshals the result into dst.
func convertViaJSON(t *testing.T, src, dst any) {
	t.Helper()
	must.OK(t, json.Unmarshal(must.Get(json.Marshal(src))(t), dst))
}
