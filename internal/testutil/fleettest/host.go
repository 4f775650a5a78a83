// SPDX-License-Identifier: Apache-2.0

package fleettest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// A Host is a simulated machine with a software TPM.
type Host struct {
	Name  string
	ID    attest.TPMID
	TPM   *attacker.TPM
	fleet *Fleet
}

// NewHost returns a host that is not enrolled.
func (f *Fleet) NewHost(name string) *Host {
	f.t.Helper()
	tpm, err := attacker.NewTPMWithLoginKey(f.server.vendor, attacker.P256)
	must.OK(f.t, err)
	id, err := tpm.ID()
	must.OK(f.t, err)
	must.OK(f.t, tpm.Measure(attacker.PlainBoot()...))
	return &Host{Name: name, ID: id, TPM: tpm, fleet: f}
}

// ClearPCRs sets PCRs 0 to 7 to zero, to simulate firmware that measures nothing.
func (h *Host) ClearPCRs() {
	for pcr := range 8 {
		h.TPM.SetPCR(tpm2.TPMAlgSHA256, pcr, make([]byte, 32))
	}
}

// Enrol creates a host that may request one server certificate. It writes the host record, the PKI
// role and the policy as described in docs/plugin/pki-roles.md.
func (f *Fleet) Enrol(name, program string, names ...string) *Host {
	f.t.Helper()
	h := f.NewHost(name)
	f.WritePKIRole(PKIPath, name+"."+program, names, nil)
	f.WriteHostPolicy(name, PKIPath+"/sign/"+name+"."+program)
	f.Write(AuthPath+"/host/"+name, map[string]any{"tpm_ids": string(h.ID), "roles": AuthRole})
	return h
}

// WriteSiteRole writes a PKI role for one name, with OpenBao's defaults and any type of key.
func (f *Fleet) WriteSiteRole(mount, role, name string) {
	f.t.Helper()
	f.Write(mount+"/roles/"+role, map[string]any{"allowed_domains": name, "allow_bare_domains": true, "allow_ip_sans": false, "allow_localhost": false, "key_type": "any", "max_ttl": "24h"})
}

// WritePKIRole writes the documented PKI role for a server certificate with the given DNS names and
// IP addresses. overrides replaces individual fields of the role.
func (f *Fleet) WritePKIRole(mount, role string, names []string, overrides map[string]any) {
	f.t.Helper()
	domains, networks := []string{}, []string{}
	for _, name := range names {
		if ip := net.ParseIP(name); ip == nil {
			domains = append(domains, name)
		} else {
			networks = append(networks, fmt.Sprintf("%s/%d", ip, 8*len(canonicalIP(ip))))
		}
	}
	fields := map[string]any{
		"allowed_domains": domains, "allow_bare_domains": true, "enforce_hostnames": true, "cn_validations": []string{"hostname"},
		"allow_subdomains": false, "allow_glob_domains": false, "allow_wildcard_certificates": false,
		"allow_localhost": false, "allow_any_name": false,
		"allow_ip_sans": len(networks) > 0, "allowed_ip_sans_cidr": networks,
		"server_flag": true, "client_flag": false, "key_type": "ec", "key_bits": 256, "key_usage": []string{"DigitalSignature"},
		"ttl": "24h", "max_ttl": "24h", "not_before_duration": "60s", "no_store": false, "generate_lease": false,
		"not_before_bound": "forbid", "not_after_bound": "forbid",
	}
	maps.Copy(fields, overrides)
	f.Write(mount+"/roles/"+role, fields)
}

func canonicalIP(ip net.IP) net.IP {
	if ipv4 := ip.To4(); ipv4 != nil {
		return ipv4
	}
	return ip
}

// WriteHostPolicy writes a policy that lets the host request certificates at the given paths.
func (f *Fleet) WriteHostPolicy(host string, paths ...string) {
	f.t.Helper()
	var policy strings.Builder
	for _, path := range paths {
		fmt.Fprintf(&policy, "path %q {\n  capabilities = [\"update\"]\n  required_parameters = [\"csr\"]\n"+
			"  allowed_parameters = { \"csr\" = [], \"ttl\" = [], \"format\" = [] }\n}\n", path)
	}
	f.Write("sys/policies/acl/omen-host-"+host, map[string]any{"policy": policy.String()})
}

// TryLogin attempts a login. It returns either the host's token or the rule that rejected the
// login.
func (h *Host) TryLogin() (token string, rule attest.Rule) {
	h.fleet.t.Helper()
	response, err := h.TPM.Attest(h.fleet.t.Context(), h.fleet.authClient, attacker.Login{Role: AuthRole, Audience: h.fleet.audience})
	must.OK(h.fleet.t, err)
	if !response.HasToken() {
		return "", response.Rule()
	}
	var auth struct {
		Token string `json:"client_token"`
	}
	must.OK(h.fleet.t, json.Unmarshal(response.Auth, &auth))
	return auth.Token, ""
}

// Login logs the host in and returns its token. It fails the test if the login is rejected.
func (h *Host) Login() (token string) {
	h.fleet.t.Helper()
	token, rule := h.TryLogin()
	if token == "" {
		h.fleet.t.Fatalf("%s cannot log in: %q", h.Name, rule)
	}
	return token
}

// Renew logs the host in, requests a certificate for names, and returns the certificate's serial
// number.
func (h *Host) Renew(mount, role string, names ...string) (serial string) {
	h.fleet.t.Helper()
	token := h.Login()
	client, err := h.fleet.client.CloneWithHeaders()
	must.OK(h.fleet.t, err)
	client.SetToken(token)
	secret, err := client.Logical().WriteWithContext(h.fleet.t.Context(), mount+"/sign/"+role, map[string]any{"csr": newCSR(h.fleet.t, names)})
	must.OK(h.fleet.t, err)
	return fmt.Sprint(secret.Data["serial_number"])
}

// SendReport logs the host in and sends r with the host's token.
func (h *Host) SendReport(r report.Report) {
	h.fleet.t.Helper()
	body, err := json.Marshal(r)
	must.OK(h.fleet.t, err)
	must.OK(h.fleet.t, h.Post(report.Path(AuthPath, h.Name), body))
}

// Post logs the host in and writes body to path with the host's token.
func (h *Host) Post(path string, body []byte) error {
	h.fleet.t.Helper()
	client, err := h.fleet.client.CloneWithHeaders()
	must.OK(h.fleet.t, err)
	client.SetToken(h.Login())
	_, err = client.Logical().WriteBytesWithContext(h.fleet.t.Context(), path, body)
	return err
}

// newCSR returns a PEM-encoded CSR for names with a new key. The first DNS name becomes the common
// name; an IP address never does.
func newCSR(t testing.TB, names []string) string {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must.OK(t, err)
	template := new(x509.CertificateRequest)
	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, name)
			template.Subject.CommonName = template.DNSNames[0]
		}
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, key)
	must.OK(t, err)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}))
}
