// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"fmt"
	"strings"
)

// HostNames lists the DNS names and IP addresses that a host may have in its certificates.
type HostNames struct {
	Host    string   // enrolled host name, for example "spire"
	Server  []string // DNS names for server certificates
	Client  []string // DNS names for client certificates; if empty, the host gets no client role
	Address []string // IP addresses, for server certificates only
}

// loopbackNames are allowed in every host's server certificates.
var loopbackNames = HostNames{Server: []string{"localhost"}, Address: []string{"127.0.0.1", "::1"}}

// DefaultHostNames returns the certificate names of the hosts spire and auth.
func DefaultHostNames() []HostNames {
	return []HostNames{
		{
			Host:    Spire,
			Server:  []string{"verifier.keylime." + Domain, "registrar.keylime." + Domain},
			Client:  []string{"verifier.keylime." + Domain, "tenant.keylime." + Domain},
			Address: []string{SpireIP},
		},
		{Host: Auth, Server: []string{"agent.keylime." + Domain}, Address: []string{AuthIP}},
	}
}

// serverPKIGroup returns the requests that create the root and intermediate CAs for server
// certificates. As in most deployments, the intermediate's mount stores only its own certificate,
// and the hosts pin the root.
func serverPKIGroup() initGroup {
	return initGroup{name: "pki", requests: append([]initRequest{
		{"mount-root", "sys/mounts/pki_root", map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}}},
		{"mount-int", "sys/mounts/pki_int", map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "43800h"}}},
		{"root", "pki_root/root/generate/internal", map[string]any{
			"common_name": "Book of Omens Root CA", "issuer_name": "book-of-omens-root",
			"key_type": "ec", "key_bits": 384, "ttl": "87600h",
		}},
		{"csr", "pki_int/intermediate/generate/internal", map[string]any{
			"common_name": "Book of Omens Intermediate CA", "key_type": "ec", "key_bits": 256,
		}},
		{"sign", "pki_root/root/sign-intermediate", map[string]any{
			"csr": responseRef{"csr", "csr"}, "common_name": "Book of Omens Intermediate CA",
			"ttl": "43800h", "max_path_length": 0,
		}},
		{"set-signed", "pki_int/intermediate/set-signed", map[string]any{"certificate": responseRef{"sign", "certificate"}}},
	}, issuerSettings("pki_int")...)}
}

// issuerSettings returns the settings that docs/plugin/pki-roles.md recommends for a long-lived
// issuing mount.
func issuerSettings(mount string) []initRequest {
	return []initRequest{
		{mount + "-truncate", mount + "/issuer/default", map[string]any{"leaf_not_after_behavior": "truncate"}},
		{mount + "-crl", mount + "/config/crl", map[string]any{"auto_rebuild": true}},
		{mount + "-tidy", mount + "/config/auto-tidy", map[string]any{"enabled": true, "tidy_cert_store": true, "tidy_revoked_certs": true}},
	}
}

// ClientCAMount is the mount of the CA that issues Keylime's client certificates. ClientCAAnchorFile
// is the path of that CA's certificate on every host.
const (
	ClientCAMount      = "pki_keylime_clients"
	ClientCAAnchorFile = "/etc/omen-agent/keylime-clients-root.pem"
)

// clientsPKIGroup returns the requests that create the CA for Keylime's client certificates, a root
// without an intermediate. Keylime treats anyone with a certificate from this CA as an
// administrator, so the CA must not issue other certificates.
func clientsPKIGroup() initGroup {
	return initGroup{name: "clients", requests: append([]initRequest{
		{"mount", "sys/mounts/" + ClientCAMount, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}}},
		{"root", ClientCAMount + "/root/generate/internal", map[string]any{
			"common_name": "Keylime Clients CA", "key_type": "ec", "key_bits": 256, "ttl": "87600h", "max_path_length": 0,
		}},
	}, issuerSettings(ClientCAMount)...)}
}

// hostRequests returns the requests that create the PKI roles and the policy of one host, as an
// operator would at enrolment. They use literal names and paths, without templating.
func hostRequests(names HostNames) []initRequest {
	requests := []initRequest{{names.Host + "-server", "pki_int/roles/" + names.Host + ".server", roleData(names, true)}}
	if len(names.Client) > 0 {
		requests = append(requests, initRequest{names.Host + "-client", ClientCAMount + "/roles/" + names.Host + ".client", roleData(names, false)})
	}
	return append(requests, initRequest{names.Host + "-policy", "sys/policies/acl/omen-host-" + names.Host, map[string]any{"policy": hostPolicy(names)}})
}

// roleData returns a PKI role that allows exactly the host's names. The role signs either server or
// client certificates, never both.
func roleData(names HostNames, isServer bool) map[string]any {
	domains, addresses := names.Client, []string(nil)
	if isServer {
		domains = append(append([]string{}, names.Server...), loopbackNames.Server...)
		addresses = append(append([]string{}, names.Address...), loopbackNames.Address...)
	}
	data := map[string]any{
		"allowed_domains": domains, "allow_bare_domains": true, "enforce_hostnames": true,
		"allow_subdomains": false, "allow_glob_domains": false, "allow_wildcard_certificates": false,
		"allow_localhost": false, "allow_any_name": false, "cn_validations": []string{"hostname"},
		"allow_ip_sans": isServer, "allowed_uri_sans": []string{}, "allowed_other_sans": []string{},
		"server_flag": isServer, "client_flag": !isServer, "code_signing_flag": false, "email_protection_flag": false,
		"key_type": "ec", "key_bits": 256, "key_usage": []string{"DigitalSignature"},
		"ttl": "24h", "max_ttl": "24h", "not_before_duration": "60s",
		"not_after_bound": "forbid", "not_before_bound": "forbid",
		"no_store": false, "generate_lease": false,
	}
	if isServer {
		data["allowed_ip_sans_cidr"] = toCIDRs(addresses)
	}
	return data
}

func toCIDRs(addresses []string) []string {
	var out []string
	for _, address := range addresses {
		prefixLength := "/32"
		if strings.Contains(address, ":") {
			prefixLength = "/128"
		}
		if strings.Contains(address, "/") {
			prefixLength = "" // already in CIDR notation
		}
		out = append(out, address+prefixLength)
	}
	return out
}

func hostPolicy(names HostNames) string {
	paths := []string{"pki_int/sign/" + names.Host + ".server"}
	if len(names.Client) > 0 {
		paths = append(paths, ClientCAMount+"/sign/"+names.Host+".client")
	}
	var out strings.Builder
	for _, path := range paths {
		fmt.Fprintf(&out, "path %q {\n  capabilities = [\"update\"]\n  required_parameters = [\"csr\"]\n"+
			"  allowed_parameters = { \"csr\" = [], \"ttl\" = [], \"format\" = [] }\n}\n"+
			"path %q {\n  capabilities = [\"read\"]\n}\n", path, strings.Replace(path, "/sign/", "/roles/", 1))
	}
	return out.String() + reportRule(names.Host)
}

func reportRule(host string) string {
	return fmt.Sprintf("path \"auth/tpm/host/%s/report\" {\n  capabilities = [\"update\"]\n}\n", host)
}

// A ProgramRole describes the PKI role for one program's certificate on a host.
type ProgramRole struct {
	Name       string   // profile name from internal/shared/program, for example "nginx"
	DNS        []string // allowed DNS names
	Address    []string
	Unreadable bool // the host may sign with the role, but not read it
	Delete     bool // delete the role, and leave it out of the host's policy
}

// AllowPrograms writes the PKI role <host>.<Name> for each of roles, as omen does, and a policy
// that lets the host read those roles and sign with them. A role whose name ends in "-client" signs
// client certificates.
func (b *OpenBao) AllowPrograms(ctx context.Context, host string, roles ...ProgramRole) error {
	var policy strings.Builder
	for _, r := range roles {
		roleName := host + "." + r.Name
		if r.Delete {
			client, err := b.AdminClient(ctx)
			if err == nil {
				_, err = client.Logical().DeleteWithContext(ctx, "pki_int/roles/"+roleName)
			}
			if err != nil {
				return err
			}
			continue
		}
		data := roleData(HostNames{}, !strings.HasSuffix(r.Name, "-client"))
		data["allowed_domains"] = r.DNS
		data["allow_ip_sans"] = len(r.Address) > 0
		data["allowed_ip_sans_cidr"] = toCIDRs(r.Address)
		if _, err := b.Write(ctx, "pki_int/roles/"+roleName, data); err != nil {
			return err
		}
		fmt.Fprintf(&policy, "path %q {\n  capabilities = [\"update\"]\n}\n", "pki_int/sign/"+roleName)
		if !r.Unreadable {
			fmt.Fprintf(&policy, "path %q {\n  capabilities = [\"read\"]\n}\n", "pki_int/roles/"+roleName)
		}
	}
	_, err := b.Write(ctx, "sys/policies/acl/omen-host-"+host, map[string]any{"policy": policy.String() + reportRule(host)})
	return err
}
