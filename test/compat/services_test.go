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

// A service stands in for one of the Keylime host: it reads its configuration and its
// certificates once, and answers what omen-agent asks.
type service struct {
	user, address string
	config        string // section and main file; "" for the web server
}

// services are those of the host, by the names of their programs.
var services = map[string]service{
	"keylime_verifier":  {"keylime", "10.10.2.62:8881", "verifier"},
	"keylime_registrar": {"keylime", "10.10.2.62:8891", "registrar"},
	"web":               {"web", "127.0.0.1:9443", ""},
}

func (s service) serve() error {
	certificate, key, clients := "/etc/omen-web/web.pem", "/etc/omen-web/web.pem", "/etc/omen-web/ca.crt"
	if s.config != "" {
		set, err := s.settings()
		if err != nil {
			return err
		}
		certificate, key = filepath.Join(set["tls_dir"], set["server_cert"]), filepath.Join(set["tls_dir"], set["server_key"])
		clients = filepath.Join(set["tls_dir"], strings.Trim(set["trusted_client_ca"], "[']"))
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
	server := &http.Server{Addr: s.address, Handler: http.HandlerFunc(answer), ReadHeaderTimeout: 10 * time.Second,
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{pair}, ClientCAs: pool, ClientAuth: tls.VerifyClientCertIfGiven}}
	return server.ListenAndServeTLS("", "")
}

// answer is Keylime's: its versions for everybody, the rest for clients it knows.
func answer(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path == "/version":
		fmt.Fprint(w, `{"code":200,"status":"Success","results":{"current_version":"2.3","supported_versions":["2.3"]}}`)
	case len(r.TLS.VerifiedChains) == 0:
		w.WriteHeader(http.StatusForbidden)
	default:
		fmt.Fprint(w, `{"code":200,"status":"Success","results":{}}`)
	}
}

// settings reads the main file and the drop-ins; the last line that sets a key wins.
func (s service) settings() (map[string]string, error) {
	main := "/etc/keylime/" + s.config + ".conf"
	dropIns, err := filepath.Glob(main + ".d/*")
	if err != nil {
		return nil, err
	}
	found, section := map[string]string{}, ""
	for _, file := range append([]string{main}, slices.Sorted(slices.Values(dropIns))...) {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(text)) {
			if line = strings.TrimSpace(line); strings.HasPrefix(line, "[") {
				section = line
			}
			if key, value, ok := strings.Cut(line, "="); ok && section == "["+s.config+"]" {
				found[strings.TrimSpace(key)] = strings.TrimSpace(value)
			}
		}
	}
	return found, nil
}

// startServices does what the system does at boot, and waits until they listen.
func (m *machine) startServices(ctx context.Context, t *testing.T) {
	t.Helper()
	for name, s := range services {
		process := must.Get(m.Start("/var/log/"+name+".log", "setpriv", "--reuid", s.user, "--regid", s.user, "--clear-groups", "/usr/local/bin/"+name))(t)
		must.OK(t, process.AwaitPort(ctx, s.address))
	}
}

// running are the numbers of the processes that serve.
func (m *machine) running(ctx context.Context, t *testing.T) string {
	t.Helper()
	return must.Get(m.Must(ctx, "pgrep", "-f", "^/usr/local/bin/"))(t).Stdout
}
