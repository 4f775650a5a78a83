// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// OpenBao's address, and the related paths and names that are the same on all hosts.
const (
	BaoAddress  = "https://spire.funlab.casa:8200"
	BaoAudience = BaoAddress + "||auth/tpm"
	BaoLog      = "/var/log/openbao/openbao.log"
	BaoAuditLog = "/var/log/openbao/audit.log"
	AnchorFile  = "/etc/omen-agent/book-of-omens-root.pem"
	AgentRole   = "keylime" // auth role that omen-agent logs in with
)

// PluginRaceLog is the start of the path at which a plugin that was built with the race detector
// reports races. The plugin appends a dot and its PID.
const PluginRaceLog = "/var/log/openbao/race"

const (
	baoConfigFile = "/etc/openbao/openbao.hcl"
	baoPluginDir  = "/usr/lib/openbao/plugins"
	baoTempDir    = "/run/openbao" // TMPDIR for plugin sockets, which OpenBao leaves behind
)

// An OpenBao is an OpenBao server that runs on a host of the test network.
type OpenBao struct {
	Host    *Host
	Process *Process

	network       *Network
	adminPassword string // password of the user "omen", who has all capabilities
	mu            sync.Mutex
	token         string   // admin or root token; empty until first needed
	shares        []string // unseal key shares; nil if the server uses a static seal
}

// StartOpenBao installs and starts OpenBao on h, with TLS, Raft storage and a static seal. On its
// first start, the server initializes itself with the CAs, the PKI roles and policies for names,
// the administrator, and the auth method at auth/tpm. StartOpenBao waits until the server is ready,
// and then installs the root certificates on every host.
func (n *Network) StartOpenBao(ctx context.Context, h *Host, names []HostNames) error {
	bao := &OpenBao{Host: h, network: n, adminPassword: rand.Text()}
	if err := bao.install(ctx, names); err != nil {
		return fmt.Errorf("install OpenBao: %w", err)
	}
	n.WatchLog(h, BaoLog)
	if err := bao.Start(ctx); err != nil {
		return err
	}
	n.Bao = bao
	return n.distributeRoots(ctx)
}

// Start restarts the server after [OpenBao.Stop], and waits until it is ready.
func (b *OpenBao) Start(ctx context.Context) error { return b.startAndWait(ctx, http.StatusOK) }

// startAndWait starts the server and waits until sys/health responds with wantStatus.
func (b *OpenBao) startAndWait(ctx context.Context, wantStatus int) error {
	env := []string{"TMPDIR=" + baoTempDir, "GORACE=log_path=" + PluginRaceLog}
	process, err := b.Host.StartWithEnv(env, BaoLog, "setpriv", "--reuid", "openbao", "--regid", "openbao", "--init-groups",
		"--no-new-privs", "bao", "server", "-config", baoConfigFile)
	if err != nil {
		return err
	}
	b.Process = process
	ctx, cancel := context.WithTimeout(ctx, wait.StartTimeout)
	defer cancel()
	return process.WaitUntil(ctx, func(ctx context.Context) error { return b.checkHealth(ctx, wantStatus) })
}

// Stop stops the server and waits until it has exited.
func (b *OpenBao) Stop() error {
	if err := b.Process.Stop(10 * time.Second); err != nil {
		return err
	}
	// Wait for the server process itself, which holds the storage lock until it exits. b.Process is
	// only nsenter, which can exit earlier.
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return wait.Poll(ctx, func(ctx context.Context) error {
		pgrep, err := b.Host.Run(ctx, "pgrep", "-x", "bao")
		if err == nil && pgrep.Code == 0 {
			err = errors.New("the server is still running: " + pgrep.Stdout)
		}
		return err
	})
}

// checkHealth checks that sys/health responds with the status want: 200 if the server is ready, 501
// if it is uninitialized, or 503 if it is sealed.
func (b *OpenBao) checkHealth(ctx context.Context, want int) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, b.url()+"/v1/sys/health", nil)
	if err != nil {
		return err
	}
	response, err := b.httpClient().Do(request)
	if err != nil {
		return err
	}
	_ = response.Body.Close()
	if response.StatusCode != want {
		return fmt.Errorf("sys/health returned %s", response.Status)
	}
	return nil
}

// url returns the server's URL with an IP address. The test process cannot resolve the hosts'
// names, because it uses the test machine's /etc/hosts.
func (b *OpenBao) url() string { return "https://" + b.Host.IP + ":8200" }

func (b *OpenBao) install(ctx context.Context, names []HostNames) error {
	digest, err := b.installPlugin(ctx, PluginName)
	if err != nil {
		return err
	}
	config, err := b.config(ctx, digest, names)
	if err != nil {
		return err
	}
	return b.writeFilesWithNewSeal(ctx, config)
}

// writeFilesWithNewSeal writes the configuration and a new seal key for a server with empty
// storage.
func (b *OpenBao) writeFilesWithNewSeal(ctx context.Context, config string) error {
	sealKey := make([]byte, 32)
	_, _ = rand.Read(sealKey)
	return b.writeFiles(ctx, map[string][]byte{"seal.key": sealKey, "openbao.hcl": []byte(config)})
}

// writeFiles creates the server's directories. It writes files, and a new TLS certificate for the
// listener, to /etc/openbao.
func (b *OpenBao) writeFiles(ctx context.Context, files map[string][]byte) error {
	user, err := b.Host.User("openbao")
	if err != nil {
		return err
	}
	for _, dir := range []string{"/etc/openbao", "/var/lib/openbao", "/var/log/openbao", baoTempDir} {
		if _, err := b.Host.MustRun(ctx, "install", "-d", "-m", "0700", "-o", "openbao", "-g", "openbao", dir); err != nil {
			return err
		}
	}
	files["tls.crt"], files["tls.key"], err = b.network.listenerCA.IssueServerCert(b.Host.FQDN(), []string{b.Host.FQDN()}, []net.IP{net.ParseIP(b.Host.IP)})
	if err != nil {
		return err
	}
	for name, content := range files {
		if err := b.Host.WriteFileAs("/etc/openbao/"+name, content, 0o600, user.UID, user.GID); err != nil {
			return err
		}
	}
	return nil
}

// installPlugin copies the plugin into the server's plugin directory under the given name, and
// returns its SHA-256 in hex.
func (b *OpenBao) installPlugin(ctx context.Context, name string) (digest string, err error) {
	source, err := b.network.Tools.Program(PluginName)
	if err != nil {
		return "", err
	}
	target := baoPluginDir + "/" + name
	if _, err := b.Host.MustRun(ctx, "install", "-D", "-m", "0755", source, target); err != nil {
		return "", err
	}
	content, err := b.Host.ReadFile(target)
	sum := sha256.Sum256(content)
	return hex.EncodeToString(sum[:]), err
}

func (b *OpenBao) config(ctx context.Context, digest string, names []HostNames) (string, error) {
	version, err := b.network.Tools.Version(ctx)
	if err != nil {
		return "", err
	}
	var text strings.Builder
	text.WriteString(b.baseConfig() + strings.NewReplacer("{command}", PluginName, "{sha256}", digest, "{version}", version).Replace(pluginConfigTemplate))
	for _, g := range append([]initGroup{serverPKIGroup(), clientsPKIGroup()}, b.initGroups(names)...) {
		text.WriteString(g.render())
	}
	return text.String(), nil
}

// baseConfig returns a server configuration without plugins or self-initialization.
func (b *OpenBao) baseConfig() string {
	return strings.NewReplacer("{ip}", b.Host.IP, "{address}", BaoAddress, "{audit}", BaoAuditLog, "{plugins}", baoPluginDir).Replace(serverConfigTemplate)
}

const serverConfigTemplate = `disable_mlock = true
api_addr      = "{address}"
cluster_addr  = "https://127.0.0.1:8201"
listener "tcp" {
  address         = "{ip}:8200"
  cluster_address = "127.0.0.1:8201"
  tls_cert_file   = "/etc/openbao/tls.crt"
  tls_key_file    = "/etc/openbao/tls.key"
  max_request_size = 3145728
}
storage "raft" {
  path    = "/var/lib/openbao"
  node_id = "spire"
}
seal "static" {
  current_key_id = "1"
  current_key    = "file:///etc/openbao/seal.key"
}
audit "file" "file" {
  options {
    file_path = "{audit}"
  }
}
plugin_directory = "{plugins}"
`

const pluginConfigTemplate = `plugin_auto_register = true
plugin "auth" "tpm" {
  command   = "{command}"
  version   = "{version}"
  sha256sum = "{sha256}"
}
`
