// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// devServer is a real OpenBao server in development mode, with its own TLS CA and a PKI that has a
// root and an intermediate. It is stopped when the test finishes.
type devServer struct {
	address, caFile string
	admin           *api.Client
	rootPEM         string
}

const rootToken = "root-of-the-test"

// baoBinary returns the path in $OMEN_BAO, or else the OpenBao binary that "make setup" installed.
func baoBinary(t *testing.T) string {
	t.Helper()
	if path := os.Getenv("OMEN_BAO"); path != "" {
		return path
	}
	path, err := filepath.EvalSymlinks("../../../.cache/bao")
	if err != nil {
		t.Fatalf("find OpenBao: %v: run make setup", err)
	}
	return path
}

// startOpenBao starts a development server with TLS on a free loopback port, waits until it is
// ready, and sets up the PKI.
func startOpenBao(t *testing.T) *devServer {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := listener.Addr().String()
	_ = listener.Close()
	dir := t.TempDir()
	cmd := exec.Command(baoBinary(t), "server", "-dev", "-dev-tls", "-dev-tls-cert-dir="+dir,
		"-dev-root-token-id="+rootToken, "-dev-no-store-token", "-dev-listen-address="+address)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	var output bytes.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("OpenBao:\n%s", output.String()[max(0, output.Len()-4000):])
		}
	})
	server := &devServer{address: "https://" + address, caFile: filepath.Join(dir, "vault-ca.pem")}
	server.waitUntilReady(t)
	server.setUpPKI(t)
	return server
}

func (s *devServer) waitUntilReady(t *testing.T) {
	t.Helper()
	wait.For(t, 30*time.Second, "OpenBao to be ready", func() bool {
		roots, err := readCAs(s.caFile)
		if err != nil {
			return false
		}
		s.admin = must.Get(newAPIClient(s.address, "", newTransport(roots, "")))(t)
		s.admin.SetToken(rootToken)
		health, err := s.admin.Sys().Health()
		return err == nil && health.Initialized && !health.Sealed
	})
}

// write writes data to path with the root token, and fails the test on error.
func (s *devServer) write(t *testing.T, path string, data map[string]any) map[string]any {
	t.Helper()
	secret, err := s.admin.Logical().WriteWithContext(context.Background(), path, data)
	if err != nil {
		t.Fatalf("write %s: %v", path, err)
	}
	if secret == nil {
		return nil
	}
	return secret.Data
}

// read reads path with the root token, and fails the test on error.
func (s *devServer) read(t *testing.T, path string) map[string]any {
	t.Helper()
	secret, err := s.admin.Logical().ReadWithContext(context.Background(), path)
	if err != nil || secret == nil {
		t.Fatalf("read %s: %v", path, err)
	}
	return secret.Data
}

// setUpPKI mounts pki_root and pki_int, and signs the intermediate CA with the root.
func (s *devServer) setUpPKI(t *testing.T) {
	t.Helper()
	for _, mount := range []string{"pki_root", "pki_int"} {
		s.write(t, "sys/mounts/"+mount, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
	}
	root := s.write(t, "pki_root/root/generate/internal", map[string]any{"common_name": "Test Root", "key_type": "ec", "ttl": "87600h"})
	s.rootPEM = root["certificate"].(string)
	csr := s.write(t, "pki_int/intermediate/generate/internal", map[string]any{"common_name": "Test Intermediate", "key_type": "ec"})
	signed := s.write(t, "pki_root/root/sign-intermediate", map[string]any{"csr": csr["csr"], "ttl": "43800h", "max_path_length": 0})
	s.write(t, "pki_int/intermediate/set-signed", map[string]any{
		"certificate": signed["certificate"].(string) + "\n" + s.rootPEM})
}

// testHost holds the names that an operator allows for one host.
type testHost struct {
	name     string
	domains  []string
	ipRanges []string // CIDR ranges for the server role
	uris     []string
}

// roleTemplates holds the content of issuer/testdata/pki-roles.json. The documentation and the demo
// use the same roles.
type roleTemplates struct {
	Server, Client map[string]any
	Policy         string
}

func readRoleTemplates(t *testing.T) roleTemplates {
	t.Helper()
	text, err := os.ReadFile("../../../issuer/testdata/pki-roles.json")
	if err != nil {
		t.Fatal(err)
	}
	var r roleTemplates
	if err := json.Unmarshal(text, &r); err != nil {
		t.Fatal(err)
	}
	return r
}

// enrol writes the roles and the policy of h, and returns a token for h. As after a real login, it
// is a batch token that is valid for two minutes and has only the host's policy.
func (s *devServer) enrol(t *testing.T, h testHost) Token {
	t.Helper()
	r := readRoleTemplates(t)
	policy := ""
	for usage, role := range map[string]map[string]any{"server": r.Server, "client": r.Client} {
		role["allowed_domains"] = h.domains
		role["allowed_uri_sans"] = h.uris
		if usage == "server" {
			role["allowed_ip_sans_cidr"] = h.ipRanges
		}
		s.write(t, "pki_int/roles/"+h.name+"."+usage, role)
		policy += strings.NewReplacer("<mount>", "pki_int", "<host>", h.name, "<usage>", usage).Replace(r.Policy)
	}
	s.write(t, "sys/policies/acl/omen-host-"+h.name, map[string]any{"policy": policy})
	secret, err := s.admin.Auth().Token().Create(&api.TokenCreateRequest{
		Type: "batch", TTL: "2m", Policies: []string{"omen-host-" + h.name}, NoDefaultPolicy: true, NoParent: true})
	if err != nil {
		t.Fatal(err)
	}
	token, err := newToken(secret.Auth.ClientToken)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// rawPost sends data to path without the path normalization that the API library applies. It
// returns the status and the data of the response.
func (s *devServer) rawPost(t *testing.T, token, path string, data map[string]any) (int, map[string]any) {
	t.Helper()
	body, err := json.Marshal(data)
	if err != nil {
		t.Fatal(err)
	}
	request, err := http.NewRequest(http.MethodPost, s.address+"/v1/"+path, bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("X-Vault-Token", token)
	roots, err := readCAs(s.caFile)
	if err != nil {
		t.Fatal(err)
	}
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}
	defer transport.CloseIdleConnections()
	client := &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	response, err := client.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()
	var decoded struct{ Data map[string]any }
	if response.StatusCode == http.StatusOK {
		if err := json.NewDecoder(response.Body).Decode(&decoded); err != nil {
			t.Fatal(err)
		}
	}
	return response.StatusCode, decoded.Data
}
