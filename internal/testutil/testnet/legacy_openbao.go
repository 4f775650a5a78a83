// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"strings"

	"github.com/openbao/openbao/api/v2"
)

// LegacyBaoCAFile is the path of the listener's CA on a legacy OpenBao server. The legacy clients do
// not use that CA, and skip TLS verification instead.
const LegacyBaoCAFile = "/etc/openbao/ca.crt"

// legacyConfigTemplate configures a server that has no plugin directory and must be unsealed
// manually.
const legacyConfigTemplate = `disable_mlock = true
api_addr      = "{address}"
cluster_addr  = "https://127.0.0.1:8201"

listener "tcp" {
  address         = "{ip}:8200"
  cluster_address = "127.0.0.1:8201"
  tls_cert_file   = "/etc/openbao/tls.crt"
  tls_key_file    = "/etc/openbao/tls.key"
}

storage "raft" {
  path    = "/var/lib/openbao"
  node_id = "spire"
}

audit "file" "file" {
  options {
    file_path = "{audit}"
  }
}
`

// StartLegacyOpenBao starts an OpenBao on h that resembles a site's existing server, before Omen is
// installed. The server has no plugin directory and is unsealed with key shares. It has the PKI for
// server certificates, and unrelated mounts, policies and users. This method does not install any
// CA certificate on the hosts.
func (n *Network) StartLegacyOpenBao(ctx context.Context, h *Host) error {
	bao := &OpenBao{Host: h, network: n, adminPassword: rand.Text()}
	config := strings.NewReplacer("{ip}", h.IP, "{address}", BaoAddress, "{audit}", BaoAuditLog).Replace(legacyConfigTemplate)
	if err := bao.writeFiles(ctx, map[string][]byte{"ca.crt": n.listenerCA.PEM(), "openbao.hcl": []byte(config)}); err != nil {
		return fmt.Errorf("install OpenBao: %w", err)
	}
	n.WatchLog(h, BaoLog)
	if err := bao.startAndWait(ctx, http.StatusNotImplemented); err != nil {
		return err
	}
	n.Bao = bao
	rootClient, err := bao.initAndUnseal(ctx)
	if err != nil {
		return err
	}
	if err := bao.createLegacyMounts(ctx, rootClient); err != nil {
		return err
	}
	if n.rootPEM, err = readCACertificate(ctx, rootClient, "pki_root"); err != nil {
		return err
	}
	n.intermediatePEM, err = readCACertificate(ctx, rootClient, "pki_int")
	return err
}

// StartSealed restarts the server and waits until it reports that it is sealed. The caller must
// unseal it.
func (b *OpenBao) StartSealed(ctx context.Context) error {
	return b.startAndWait(ctx, http.StatusServiceUnavailable)
}

// UnsealShares returns the server's unseal key shares. Unsealing requires all of them.
func (b *OpenBao) UnsealShares() []string { return b.shares }

// WaitUntilReady waits until the server is unsealed and serves requests.
func (b *OpenBao) WaitUntilReady(ctx context.Context) error {
	return b.Process.WaitUntil(ctx, func(ctx context.Context) error { return b.checkHealth(ctx, http.StatusOK) })
}

// initAndUnseal initializes the server with two key shares, unseals it, and returns a client with
// the root token.
func (b *OpenBao) initAndUnseal(ctx context.Context) (*api.Client, error) {
	client, err := b.anonymousClient()
	if err != nil {
		return nil, err
	}
	// Do not retry: only the first response contains the key shares.
	client.SetMaxRetries(0)
	response, err := client.Sys().InitWithContext(ctx, &api.InitRequest{SecretShares: 2, SecretThreshold: 2})
	if err != nil {
		return nil, fmt.Errorf("initialise OpenBao: %w", err)
	}
	b.shares = response.KeysB64
	for _, share := range b.shares {
		if _, err := client.Sys().UnsealWithContext(ctx, share); err != nil {
			return nil, fmt.Errorf("unseal OpenBao: %w", err)
		}
	}
	client.SetToken(response.RootToken)
	return client, b.WaitUntilReady(ctx)
}

// createLegacyMounts creates the administrator, the server PKI, and some mounts, roles and secrets
// that are unrelated to Omen.
func (b *OpenBao) createLegacyMounts(ctx context.Context, rootClient *api.Client) error {
	unrelated := initGroup{"others", []initRequest{
		{"kv", "sys/mounts/secret", map[string]any{"type": "kv", "options": map[string]any{"version": "1"}}},
		{"kept", "secret/backup", map[string]any{"passphrase": "of somebody else"}},
		{"approle", "sys/auth/approle", map[string]any{"type": "approle"}},
		{"backup", "sys/policies/acl/backup", map[string]any{"policy": `path "secret/backup" { capabilities = ["read"] }`}},
		{"role", "auth/approle/role/backup", map[string]any{"token_policies": []string{"backup"}}},
		{"web", "pki_int/roles/web", map[string]any{"allowed_domains": []string{"www." + Domain}, "allow_bare_domains": true}},
	}}
	for _, g := range []initGroup{b.adminGroup(), serverPKIGroup(), unrelated} {
		if err := g.send(ctx, rootClient); err != nil {
			return err
		}
	}
	return nil
}

// send runs the group's requests through client, instead of through self-initialization.
func (g initGroup) send(ctx context.Context, client *api.Client) error {
	responses := map[string]*api.Secret{}
	for _, r := range g.requests {
		data := map[string]any{}
		for key, value := range r.data {
			if ref, ok := value.(responseRef); ok {
				value = responses[ref.request].Data[ref.field]
			}
			data[key] = value
		}
		response, err := client.Logical().WriteWithContext(ctx, r.path, data)
		if err != nil {
			return fmt.Errorf("%s, %s: %w", g.name, r.name, err)
		}
		responses[r.name] = response
	}
	return nil
}

// CreateLegacyToken creates the periodic token that the legacy renewal script uses.
func (b *OpenBao) CreateLegacyToken(ctx context.Context) (string, error) {
	policy := `path "pki_int/issue/keylime-services" { capabilities = ["update"] }`
	_, err := b.Write(ctx, "sys/policies/acl/keylime-renew", map[string]any{"policy": policy})
	if err != nil {
		return "", err
	}
	secret, err := b.Write(ctx, "auth/token/create", map[string]any{
		"policies": []string{"keylime-renew"}, "period": "768h", "display_name": "keylime-renew", "no_parent": true,
	})
	if err != nil {
		return "", err
	}
	return secret.Auth.ClientToken, nil
}

// InstallLegacyRenewal installs the legacy renewal script with token embedded, along with its
// service and timer. It also creates the symlink that enables the timer.
func (h *Host) InstallLegacyRenewal(ctx context.Context, token string) error {
	r, err := ReadLegacyRenewal()
	if err != nil {
		return err
	}
	script := strings.Replace(string(r.Script), "<your-token>", token, 1)
	if err := h.WriteFile(LegacyScriptFile, []byte(script), 0o755); err != nil {
		return err
	}
	if err := h.WriteFile(LegacyServiceFile, r.Service, 0o644); err != nil {
		return err
	}
	if err := h.WriteFile(LegacyTimerFile, r.Timer, 0o644); err != nil {
		return err
	}
	return h.EnableLegacyTimer(ctx)
}

// EnableLegacyTimer creates the symlink that "systemctl enable" would create for the legacy timer.
func (h *Host) EnableLegacyTimer(ctx context.Context) error {
	err := h.MkdirAll("/etc/systemd/system/timers.target.wants", 0o755)
	if err == nil {
		_, err = h.MustRun(ctx, "ln", "-s", LegacyTimerFile, legacyTimerSymlink)
	}
	return err
}

// DisableLegacyTimer removes the legacy timer's symlink, as "systemctl disable" would.
func (h *Host) DisableLegacyTimer(ctx context.Context) error {
	_, err := h.MustRun(ctx, "rm", legacyTimerSymlink)
	return err
}

const legacyTimerSymlink = "/etc/systemd/system/timers.target.wants/renew-keylime-certs.timer"
