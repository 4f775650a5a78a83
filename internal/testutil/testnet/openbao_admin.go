// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/testutil/listenerca"
)

// initGroups returns the self-initialization requests that follow the creation of the CAs. They
// create the administrator, each host's PKI roles and policy, and the auth method with its trusted
// TPM vendor.
func (b *OpenBao) initGroups(names []HostNames) []initGroup {
	var hosts []initRequest
	for _, n := range names {
		hosts = append(hosts, hostRequests(n)...)
	}
	return []initGroup{
		b.adminGroup(),
		{"hosts", hosts},
		{"tpm", []initRequest{
			{"enable", "sys/auth/tpm", map[string]any{"type": "tpm"}},
			{"config", "auth/tpm/config", map[string]any{
				"virtual_roots":    string(listenerca.CertificatePEM(b.network.VendorRoot().Raw)),
				"ek_intermediates": string(listenerca.CertificatePEM(b.network.VendorIssuer().Raw)),
				"audiences":        []string{BaoAudience},
			}},
			{"role", "auth/tpm/role/" + AgentRole, map[string]any{
				"way_in": "allow-list", "ek_classes": "virtual", "pcr_bank": "sha256", "pcrs": []string{"0", "1", "2", "3", "4", "5", "6", "7"},
				"token_no_default_policy": true,
			}},
		}},
	}
}

// adminGroup returns the requests that create the user "omen", who has all capabilities.
func (b *OpenBao) adminGroup() initGroup {
	policy := "path \"*\" {\n  capabilities = [\"create\", \"read\", \"update\", \"patch\", \"delete\", \"list\", \"sudo\"]\n}\n"
	return initGroup{"administrator", []initRequest{
		{"policy", "sys/policies/acl/administrator", map[string]any{"policy": policy}},
		{"enable", "sys/auth/userpass", map[string]any{"type": "userpass"}},
		{"user", "auth/userpass/users/omen", map[string]any{"password": b.adminPassword, "token_policies": []string{"administrator"}}},
	}}
}

// httpClient returns a client that trusts only the listener's CA and does not follow redirects.
func (b *OpenBao) httpClient() *http.Client {
	return &http.Client{
		Timeout: 10 * time.Second,
		Transport: &http.Transport{
			TLSClientConfig:   &tls.Config{RootCAs: b.network.listenerCA.Pool(), MinVersion: tls.VersionTLS12},
			DisableKeepAlives: true,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// AdminClient returns a client that is logged in as the administrator.
func (b *OpenBao) AdminClient(ctx context.Context) (*api.Client, error) {
	client, err := b.anonymousClient()
	if err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.token == "" {
		secret, err := client.Logical().WriteWithContext(ctx, "auth/userpass/login/omen", map[string]any{"password": b.adminPassword})
		if err != nil {
			return nil, fmt.Errorf("log in as administrator: %w", err)
		}
		b.token = secret.Auth.ClientToken
	}
	client.SetToken(b.token)
	return client, nil
}

// anonymousClient returns a client without a token.
func (b *OpenBao) anonymousClient() (*api.Client, error) {
	config := api.DefaultConfig()
	if config.Error != nil {
		return nil, config.Error
	}
	config.Address = b.url()
	config.HttpClient = b.httpClient()
	client, err := api.NewClient(config)
	if err != nil {
		return nil, err
	}
	client.ClearToken()
	return client, nil
}

// Write writes data to path as the administrator.
func (b *OpenBao) Write(ctx context.Context, path string, data map[string]any) (*api.Secret, error) {
	client, err := b.AdminClient(ctx)
	if err != nil {
		return nil, err
	}
	return client.Logical().WriteWithContext(ctx, path, data)
}

// An Identity is the JSON output of "omen-agent identity".
type Identity struct {
	TPMID      string `json:"tpm_id"`
	PCRDigest  string `json:"pcr_digest"`
	Unmeasured string `json:"unmeasured"` // why the PCRs hold no boot measurements; empty if they do
}

// ReadIdentity runs "omen-agent identity" on the host and parses its output.
func (h *Host) ReadIdentity(ctx context.Context) (Identity, error) {
	result, err := h.MustRunAgent(ctx, "--config", AgentConfig, "--output", "json", "identity")
	if err != nil {
		return Identity{}, err
	}
	var id Identity
	if err := json.Unmarshal([]byte(result.Stdout), &id); err != nil {
		return id, fmt.Errorf("%s: read identity: %w", h.Name, err)
	}
	if id.TPMID == "" || id.PCRDigest == "" {
		return id, fmt.Errorf("%s: the identity has no tpm_id or no pcr_digest: %s", h.Name, result.Stdout)
	}
	return id, nil
}

// Enrol adds a host to the allow-list with the TPM in id. It also pins the host's PCR digest,
// unless id.Unmeasured is set. The host's PKI roles are created separately, by
// [Network.StartOpenBao] or [OpenBao.AllowNames].
func (b *OpenBao) Enrol(ctx context.Context, host string, id Identity) error {
	record := map[string]any{"tpm_ids": []string{id.TPMID}, "roles": []string{AgentRole}}
	if id.Unmeasured == "" {
		record["pcr_digests"] = []string{id.PCRDigest}
	}
	if _, err := b.Write(ctx, "auth/tpm/host/"+host, record); err != nil {
		return fmt.Errorf("enrol %s: %w", host, err)
	}
	return nil
}

// AllowNames writes the PKI roles and the policy for an additional host.
func (b *OpenBao) AllowNames(ctx context.Context, names HostNames) error {
	for _, r := range hostRequests(names) {
		if _, err := b.Write(ctx, r.path, r.data); err != nil {
			return fmt.Errorf("allow the names of %s: %w", names.Host, err)
		}
	}
	return nil
}

// distributeRoots loads the root certificates from OpenBao and installs them as trust anchors on
// every host.
func (n *Network) distributeRoots(ctx context.Context) error {
	if err := n.LoadCAs(ctx); err != nil {
		return err
	}
	for _, h := range n.hosts {
		if err := n.writeRoots(h); err != nil {
			return err
		}
	}
	return nil
}

// LoadCAs reads the certificates of the root CA, the intermediate CA and the Keylime client CA from
// OpenBao, and stores them in n.
func (n *Network) LoadCAs(ctx context.Context) error {
	client, err := n.Bao.AdminClient(ctx)
	if err != nil {
		return err
	}
	if n.rootPEM, err = readCACertificate(ctx, client, "pki_root"); err != nil {
		return err
	}
	if n.intermediatePEM, err = readCACertificate(ctx, client, "pki_int"); err != nil {
		return err
	}
	n.clientsPEM, err = readCACertificate(ctx, client, ClientCAMount)
	return err
}

func (n *Network) writeRoots(h *Host) error {
	if err := h.WriteFile(AnchorFile, n.rootPEM, 0o644); err != nil {
		return err
	}
	return h.WriteFile(ClientCAAnchorFile, n.clientsPEM, 0o644)
}

// IssueForeignClientCert issues a client certificate from the server CA. It simulates the
// certificate of a service that is unrelated to Keylime.
func (b *OpenBao) IssueForeignClientCert(ctx context.Context, name string) (tls.Certificate, error) {
	role := roleData(HostNames{Client: []string{name}}, false)
	if _, err := b.Write(ctx, "pki_int/roles/other.client", role); err != nil {
		return tls.Certificate{}, err
	}
	secret, err := b.Write(ctx, "pki_int/issue/other.client", map[string]any{"common_name": name, "ttl": "1h"})
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("issue a client certificate: %w", err)
	}
	var pems [2]string
	for i, field := range []string{"certificate", "private_key"} {
		pems[i], _ = secret.Data[field].(string)
	}
	return tls.X509KeyPair([]byte(pems[0]+"\n"+string(b.network.intermediatePEM)), []byte(pems[1]))
}

func readCACertificate(ctx context.Context, client *api.Client, mount string) ([]byte, error) {
	secret, err := client.Logical().ReadWithContext(ctx, mount+"/cert/ca")
	if err != nil {
		return nil, fmt.Errorf("read the certificate of %s: %w", mount, err)
	}
	text, ok := secret.Data["certificate"].(string)
	if !ok {
		return nil, fmt.Errorf("read the certificate of %s: none in the answer", mount)
	}
	return []byte(strings.TrimSpace(text) + "\n"), nil
}
