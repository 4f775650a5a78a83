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

	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A damageHost is a host with one served certificate set, which can be reset to a snapshot.
type damageHost struct {
	*machine
	set         string            // name of the set's directory in the state directory
	certificate string            // path of the certificate that the service reads
	originals   map[string]string // files from before the first renewal, by path
	unsealed    []string          // files that unseal must bring back after a reboot
	stop, start func(*testing.T)  // the service
}

func (h *damageHost) shell(t *testing.T, script string, args ...string) {
	t.Helper()
	must.Get(h.Must(t.Context(), "sh", append([]string{"-ec", script, "sh"}, args...)...))(t)
}

// snapshotDirs are all directories that a renewal changes.
const snapshotDirs = "var/lib/omen-agent run/omen-agent etc/web etc/keylime etc/ssl/omen"

func (h *damageHost) saveSnapshot(t *testing.T) {
	t.Helper()
	h.shell(t, "cd / && tar --acls --ignore-failed-read -cf /run/snapshot.tar "+snapshotDirs)
}

func (h *damageHost) restoreSnapshot(t *testing.T) {
	t.Helper()
	h.stop(t)
	h.shell(t, "cd / && rm -rf var/lib/omen-agent.* "+snapshotDirs+" && tar --acls -xpf /run/snapshot.tar")
	h.start(t)
}

func (h *damageHost) installedLeaf(t *testing.T) *x509.Certificate {
	t.Helper()
	return must.Get(keypair.ParseCertificates(must.Get(h.ReadFile(h.certificate))(t)))(t)[0]
}

// Files of the web server. The reload command creates reloadRequest. It fails once if reloadFails
// exists, and kills the process whose PID is in reloadKills.
const (
	webCertificate = "/etc/web/tls/web.crt"
	webKey         = "/etc/web/tls/web.key"
	reloadRequest  = "/run/web-reload"
	reloadFails    = "/run/web-reload-fails"
	reloadKills    = "/run/web-reload-kills"
	reloadScript   = "if rm " + reloadFails + "; then exit 1; fi; cat /proc/sys/kernel/random/uuid >" + reloadRequest +
		"; if [ -e " + reloadKills + " ]; then kill -9 $(cat " + reloadKills + "); rm " + reloadKills + "; fi"
)

// A webServer is a TLS server that reads a host's certificate files again after each reload request.
type webServer struct {
	host *testnet.Host

	mu      sync.Mutex
	request string // the last one that it has handled
	pair    tls.Certificate
}

func (s *webServer) certificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	request, _ := s.host.ReadFile(reloadRequest)
	if string(request) != s.request {
		s.request = string(request)
		chain, _ := s.host.ReadFile(webCertificate)
		key, _ := s.host.ReadFile(webKey)
		if pair, err := tls.X509KeyPair(chain, key); err == nil { // otherwise it keeps what it has
			s.pair = pair
		}
	}
	return new(s.pair), nil
}

func startWebServer(t *testing.T, m *machine) *webServer {
	t.Helper()
	s := &webServer{host: m.Host}
	listener := must.Get(tls.Listen("tcp", m.address, &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: s.certificate}))(t)
	server := &http.Server{ReadHeaderTimeout: time.Minute, ErrorLog: log.New(io.Discard, "", 0)}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return s
}

// servedWebTable returns the certificate of the web server in agent.toml.
func servedWebTable(m *machine, key string) string {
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
`, key, m.names.Server[0], m.address, reloadScript)
}

// serveWeb starts a web server with a certificate from another CA, and configures omen-agent to
// replace that certificate. The text of more is appended to agent.toml.
func serveWeb(t *testing.T, m *machine, key, more string) *damageHost {
	t.Helper()
	m.address = m.IP + ":8443"
	head, _, _ := strings.Cut(m.AgentTOML(nil), "[keylime]")
	must.OK(t, m.WriteFile(testnet.AgentConfig, []byte(head+servedWebTable(m, key)+more), 0o644))
	chain, private := testca.New(t, "previous").Issue(t, testca.Want{Name: "old.test", Usages: testca.Server()})
	must.OK(t, m.WriteFile(webCertificate, chain, 0o644))
	must.OK(t, m.WriteFile(webKey, private, 0o600))
	server := startWebServer(t, m)
	h := &damageHost{
		machine: m, set: "web", certificate: webCertificate, stop: func(*testing.T) {},
		originals: map[string]string{webCertificate: string(chain), webKey: string(private)},
	}
	h.start = func(t *testing.T) {
		must.OK(t, m.WriteFile(reloadRequest, []byte(t.Name()), 0o644))
		must.Get(server.certificate(nil))(t)
	}
	h.start(t)
	return h
}

// newWebDamageHost returns a host whose key is in a file. Its state has the original files, two
// generations, and one that was rolled back.
func newWebDamageHost(ctx context.Context, t *testing.T, l *lab, name string) *damageHost {
	t.Helper()
	h := serveWeb(t, l.add(ctx, t, name, testnet.Tenant), "file", "")
	renew(ctx, t, h.Host, 0)
	must.OK(t, h.WriteFile(reloadFails, nil, 0o644))
	renew(ctx, t, h.Host, 8)
	renew(ctx, t, h.Host, 0)
	return h
}
