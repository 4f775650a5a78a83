// SPDX-License-Identifier: Apache-2.0

package compat_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// A fakeService imitates a service on the Keylime host. It loads its configuration and certificates
// once at startup, and responds to the probes of omen-agent.
type fakeService struct {
	user, address string
	component     string // Keylime component, or "" for the web server
}

// fakeServices holds the services of the Keylime host, keyed by program name.
var fakeServices = map[string]fakeService{
	"keylime_verifier":  {"keylime", "10.10.2.62:8881", "verifier"},
	"keylime_registrar": {"keylime", "10.10.2.62:8891", "registrar"},
	"web":               {"web", "127.0.0.1:9443", ""},
}

func (s fakeService) serve() error {
	certificate := "/etc/omen-web/web.pem"
	key := "/etc/omen-web/web.pem"
	clients := "/etc/omen-web/ca.crt"
	if s.component != "" {
		settings, err := s.readSettings()
		if err != nil {
			return err
		}
		certificate = filepath.Join(settings["tls_dir"], settings["server_cert"])
		key = filepath.Join(settings["tls_dir"], settings["server_key"])
		clients = filepath.Join(settings["tls_dir"], strings.Trim(settings["trusted_client_ca"], "[']"))
	}
	pair, err := tls.LoadX509KeyPair(certificate, key)
	if err != nil {
		return err
	}
	bundle, err := os.ReadFile(clients)
	if err != nil {
		return err
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(bundle)
	server := &http.Server{Addr: s.address, Handler: http.HandlerFunc(serveKeylimeAPI), ReadHeaderTimeout: 10 * time.Second,
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{pair}, ClientCAs: pool, ClientAuth: tls.VerifyClientCertIfGiven}}
	return server.ListenAndServeTLS("", "")
}

// serveKeylimeAPI imitates Keylime's API: /version is public, and all other paths require a trusted
// client certificate.
func serveKeylimeAPI(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path == "/version":
		fmt.Fprint(w, `{"code":200,"status":"Success","results":{"current_version":"2.3","supported_versions":["2.3"]}}`)
	case len(r.TLS.VerifiedChains) == 0:
		w.WriteHeader(http.StatusForbidden)
	default:
		fmt.Fprint(w, `{"code":200,"status":"Success","results":{}}`)
	}
}

// readSettings reads the component's main file and its drop-ins. The last line that sets a key
// wins.
func (s fakeService) readSettings() (map[string]string, error) {
	mainFile := "/etc/keylime/" + s.component + ".conf"
	dropIns, err := filepath.Glob(mainFile + ".d/*")
	if err != nil {
		return nil, err
	}
	settings := map[string]string{}
	section := ""
	for _, file := range append([]string{mainFile}, slices.Sorted(slices.Values(dropIns))...) {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(text)) {
			line = strings.TrimSpace(line)
			if strings.HasPrefix(line, "[") {
				section = line
			}
			if key, value, ok := strings.Cut(line, "="); ok && section == "["+s.component+"]" {
				settings[strings.TrimSpace(key)] = strings.TrimSpace(value)
			}
		}
	}
	return settings, nil
}

// startServices starts the fake services as the init system would, and waits until they listen.
func (h *testHost) startServices(ctx context.Context, t *testing.T) {
	t.Helper()
	for name, s := range fakeServices {
		process := must.Get(h.Start("/var/log/"+name+".log", "setpriv", "--reuid", s.user, "--regid", s.user, "--clear-groups", "/usr/local/bin/"+name))(t)
		must.OK(t, process.WaitForPort(ctx, s.address))
	}
}

// servicePIDs returns the process IDs of the running fake services.
func (h *testHost) servicePIDs(ctx context.Context, t *testing.T) string {
	t.Helper()
	return must.Get(h.MustRun(ctx, "pgrep", "-f", "^/usr/local/bin/"))(t).Stdout
}
