// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A snapshotHost is a host with one certificate set and a service that presents it. Tests can save
// the host's state, damage it, and restore it.
type snapshotHost struct {
	*testHost
	setName                 string            // directory name of the certificate set in the state directory
	certPath                string            // path of the certificate that the service reads
	originals               map[string]string // files from before the first renewal, by path
	unsealedPaths           []string          // files that unsealing must restore after a reboot
	stopServer, startServer func(*testing.T)  // stop and start the TLS service
}

func (h *snapshotHost) shell(t *testing.T, script string, args ...string) {
	t.Helper()
	must.Get(h.MustRun(t.Context(), "sh", append([]string{"-ec", script, "sh"}, args...)...))(t)
}

// snapshotDirs lists all directories that a renewal changes.
const snapshotDirs = "var/lib/omen-agent run/omen-agent etc/web etc/keylime etc/ssl/omen"

func (h *snapshotHost) saveSnapshot(t *testing.T) {
	t.Helper()
	h.shell(t, "cd / && tar --acls --ignore-failed-read -cf /run/snapshot.tar "+snapshotDirs)
}

func (h *snapshotHost) restoreSnapshot(t *testing.T) {
	t.Helper()
	h.stopServer(t)
	h.shell(t, "cd / && rm -rf var/lib/omen-agent.* "+snapshotDirs+" && tar --acls -xpf /run/snapshot.tar")
	h.startServer(t)
}

func (h *snapshotHost) installedLeaf(t *testing.T) *x509.Certificate {
	t.Helper()
	return must.Get(keypair.ParseCertificates(must.Get(h.ReadFile(h.certPath))(t)))(t)[0]
}

// These constants describe the fake web server. Its reload command, reloadScript, writes a new
// value to reloadRequestFile. The command fails once if failReloadFile exists. If killOnReloadFile
// exists, the command kills the process whose PID is in that file.
const (
	webCertificate    = "/etc/web/tls/web.crt"
	webKey            = "/etc/web/tls/web.key"
	reloadRequestFile = "/run/web-reload"
	failReloadFile    = "/run/web-reload-fails"
	killOnReloadFile  = "/run/web-reload-kills"
	reloadScript      = "if rm " + failReloadFile + "; then exit 1; fi; cat /proc/sys/kernel/random/uuid >" + reloadRequestFile +
		"; if [ -e " + killOnReloadFile + " ]; then kill -9 $(cat " + killOnReloadFile + "); rm " + killOnReloadFile + "; fi"
)

// A webServer is a TLS server that rereads a host's certificate files after each reload request.
type webServer struct {
	host *testnet.Host

	mu          sync.Mutex
	lastRequest string // content of reloadRequestFile at the last reload
	pair        tls.Certificate
}

func (s *webServer) getCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	request, _ := s.host.ReadFile(reloadRequestFile)
	if string(request) != s.lastRequest {
		s.lastRequest = string(request)
		chain, _ := s.host.ReadFile(webCertificate)
		key, _ := s.host.ReadFile(webKey)
		// If the files are invalid, keep serving the previous certificate.
		if pair, err := tls.X509KeyPair(chain, key); err == nil {
			s.pair = pair
		}
	}
	return new(s.pair), nil
}

func startWebServer(t *testing.T, h *testHost) *webServer {
	t.Helper()
	s := &webServer{host: h.Host}
	listener := must.Get(tls.Listen("tcp", h.address, &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: s.getCertificate}))(t)
	server := &http.Server{ReadHeaderTimeout: time.Minute, ErrorLog: log.New(io.Discard, "", 0)}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return s
}

// webServerTOML returns the [[certificate]] table of agent.toml for the fake web server.
func webServerTOML(h *testHost, keyMode string) string {
	return fmt.Sprintf(`
[[certificate]]
name = "web"
profile = "general"
usage = "server"
key = %q
common_name = %q
[certificate.files]
folder = "/etc/web/tls"
combined = "web.pem"
[certificate.service]
probe = %q
reload = ["/bin/sh", "-c", %q]
`, keyMode, h.names.Server[0], h.address, reloadScript)
}

// setUpWebServerHost starts a web server with a certificate from an unrelated CA, and configures omen-agent
// to replace that certificate. extraConfig is appended to agent.toml.
func setUpWebServerHost(t *testing.T, base *testHost, keyMode, extraConfig string) *snapshotHost {
	t.Helper()
	base.address = base.IP + ":8443"
	head, _, _ := strings.Cut(base.AgentTOML(nil), "[keylime]")
	must.OK(t, base.WriteFile(testnet.AgentConfig, []byte(head+webServerTOML(base, keyMode)+extraConfig), 0o644))
	chain, keyPEM := testca.New(t, "previous").Issue(t, testca.LeafOptions{Name: "old.test", Usages: testca.ServerUsage()})
	must.OK(t, base.WriteFile(webCertificate, chain, 0o644))
	must.OK(t, base.WriteFile(webKey, keyPEM, 0o600))
	server := startWebServer(t, base)
	h := &snapshotHost{
		testHost: base, setName: "web", certPath: webCertificate, stopServer: func(*testing.T) {},
		originals: map[string]string{webCertificate: string(chain), webKey: string(keyPEM)},
	}
	h.startServer = func(t *testing.T) {
		must.OK(t, base.WriteFile(reloadRequestFile, []byte(t.Name()), 0o644))
		must.Get(server.getCertificate(nil))(t)
	}
	h.startServer(t)
	return h
}

// newWebSnapshotHost returns a host whose key is a plain file. Its state directory contains the
// original files, two generations, and one generation that was rolled back.
func newWebSnapshotHost(ctx context.Context, t *testing.T, env *testEnv, name string) *snapshotHost {
	t.Helper()
	h := setUpWebServerHost(t, env.addHost(ctx, t, name, testnet.Tenant), "file", "")
	renew(ctx, t, h.Host, 0)
	must.OK(t, h.WriteFile(failReloadFile, nil, 0o644))
	renew(ctx, t, h.Host, 8)
	renew(ctx, t, h.Host, 0)
	return h
}
