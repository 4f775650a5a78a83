// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
)

// The nodes share one api_addr, and their certificates name only the load balancer.
func TestNodesBehindLoadBalancer(t *testing.T) {
	ca, err := listenerca.New("test")
	must.OK(t, err)
	path := filepath.Join(t.TempDir(), "ca.pem")
	must.OK(t, os.WriteFile(path, ca.PEM(), 0o600))
	newHandler := func(fields map[string]any) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			_ = json.NewEncoder(w).Encode(map[string]any{"data": fields[strings.TrimPrefix(r.URL.Path, "/v1/sys/")]})
		}
	}
	serve := func(name string, ip net.IP, fields map[string]any) string {
		certificate, key, err := ca.IssueServerCert(name, []string{name}, []net.IP{ip})
		must.OK(t, err)
		pair, err := tls.X509KeyPair(certificate, key)
		must.OK(t, err)
		s := httptest.NewUnstartedServer(newHandler(fields))
		s.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
		s.Config.ErrorLog = log.New(io.Discard, "", 0) // the first handshake is expected to fail
		s.StartTLS()
		t.Cleanup(s.Close)
		return s.URL
	}
	startNode := func(plugin string) string {
		return serve("bao.example.test", net.IPv4(192, 0, 2, 1), map[string]any{
			"config/state/sanitized": map[string]any{"plugin_directory": "/plugins"}, "auth/tpm": map[string]any{"running_sha256": plugin}})
	}
	withPlugin, withoutPlugin := startNode("abc"), startNode("")
	status := map[string]any{}
	t.Setenv("BAO_ADDR", serve("localhost", net.IPv4(127, 0, 0, 1), map[string]any{
		"ha-status": status, "config/state/sanitized": map[string]any{}, "auth/tpm": map[string]any{"running_sha256": "abc"}}))
	t.Setenv("BAO_CACERT", path)
	t.Setenv("BAO_TOKEN", "any")
	server, err := connect(t)
	must.OK(t, err)

	var list []any
	for _, address := range []string{withPlugin, withoutPlugin} {
		list = append(list, map[string]any{"api_address": "https://bao.example.test", "cluster_address": clusterAddress(t, address), "active_node": address == withPlugin})
	}
	status["nodes"] = list
	missing, notes, err := nodesMissingPlugin(server)
	if err != nil || !slices.Equal(missing, []string{withoutPlugin}) || len(notes) > 0 {
		t.Errorf("lacking %q, want %q; notes %q, %v", missing, withoutPlugin, notes, err)
	}

	// With identical cluster addresses, the nodes cannot be queried individually.
	for _, item := range list {
		item.(map[string]any)["cluster_address"] = "https://bao.example.test:444"
	}
	missing, notes, err = nodesMissingPlugin(server)
	if err != nil || len(missing) > 0 || len(notes) != 2 || !strings.Contains(notes[0], "cannot check whether the node") {
		t.Errorf("lacking %q, notes %q, %v", missing, notes, err)
	}
}

// clusterAddress returns the default cluster_addr of a node with the given API address.
func clusterAddress(t *testing.T, address string) string {
	t.Helper()
	_, port, err := net.SplitHostPort(strings.TrimPrefix(address, "https://"))
	must.OK(t, err)
	number, err := net.LookupPort("tcp", port)
	must.OK(t, err)
	return fmt.Sprintf("https://127.0.0.1:%d", number+1)
}

func nodesMissingPlugin(server *Client) (addresses, notes []string, err error) {
	nodes := server.Nodes()
	missing, err := nodes.MissingPlugin(DefaultAuthPath, "", 0)
	if err != nil {
		return nil, nil, err
	}
	for _, n := range missing {
		addresses = append(addresses, n.Address)
	}
	return addresses, nodes.UncheckedNotes(), server.Err()
}

func TestNodeWithoutAPIAddressHasAName(t *testing.T) {
	if got := (Nodes{{}}).String(); got != "the OpenBao server" {
		t.Errorf("got %q", got)
	}
}
