// SPDX-License-Identifier: Apache-2.0

package fleettest

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// Mount paths and the role name, as in docs/plugin/manual-setup.md.
const (
	AuthPath       = "auth/tpm"
	PKIPath        = "pki_int"
	ClientsPKIPath = "pki_keylime_clients"
	AuthRole       = "omen" // auth role that hosts log in with
)

// A Fleet is an OpenBao namespace with the auth method and two CAs. Its methods fail the test
// instead of returning errors.
type Fleet struct {
	Namespace string
	Variables map[string]string // make bao and omen act as an operator in the namespace

	t          testing.TB
	server     *Server
	client     *api.Client // logged in as the administrator
	audience   string
	authClient *attacker.HTTP
}

// NewFleet is like [Server.NewParallelFleet], and also sets the fleet's variables in the test's process.
func (s *Server) NewFleet(t testing.TB) *Fleet {
	t.Helper()
	f := s.NewParallelFleet(t)
	for name, value := range f.Variables {
		t.Setenv(name, value)
	}
	return f
}

// NewParallelFleet creates a fleet without hosts.
func (s *Server) NewParallelFleet(t testing.TB) *Fleet {
	t.Helper()
	testenv.Require(t, baotest.OpenBao())
	node := s.cluster.Nodes[0]
	client, err := node.AdminClient()
	must.OK(t, err)
	f := &Fleet{Namespace: namespaceFor(t.Name()), t: t, server: s, client: client}
	f.Write("sys/namespaces/"+f.Namespace, nil)
	client.SetNamespace(f.Namespace)
	f.Variables = map[string]string{"BAO_ADDR": node.Address, "BAO_CACERT": s.cluster.CAFile, "BAO_NAMESPACE": f.Namespace, "BAO_TOKEN": client.Token()}
	f.audience, err = attest.Audience(node.Address, f.Namespace, AuthPath)
	must.OK(t, err)
	ca, err := os.ReadFile(s.cluster.CAFile)
	must.OK(t, err)
	f.authClient, err = attacker.NewHTTP(node.Address, f.Namespace, AuthPath, ca)
	must.OK(t, err)
	f.setUpMounts()
	return f
}

// namespaceFor converts a test name to a valid namespace name.
func namespaceFor(testName string) string {
	return strings.Map(func(r rune) rune {
		if (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') || (r >= '0' && r <= '9') {
			return r
		}
		return '-'
	}, testName)
}

func (f *Fleet) setUpMounts() {
	f.t.Helper()
	f.Write("sys/"+AuthPath, map[string]any{"type": "tpm", "plugin_version": pluginVersion})
	f.Write(AuthPath+"/config", map[string]any{"virtual_roots": f.server.vendorPEM(), "audiences": f.audience})
	f.Write(AuthPath+"/role/"+AuthRole, map[string]any{
		"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0,2,4,7", "token_no_default_policy": true,
	})
	for _, mount := range []string{PKIPath, ClientsPKIPath} {
		f.MountPKI(mount)
	}
}

// MountPKI creates a PKI mount with its own root CA and the settings that the documentation
// recommends.
func (f *Fleet) MountPKI(path string) {
	f.t.Helper()
	f.Write("sys/mounts/"+path, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
	f.Write(path+"/root/generate/internal", map[string]any{"common_name": path + " root", "key_type": "ec", "ttl": "87600h"})
	f.Patch(path+"/issuer/default", map[string]any{"leaf_not_after_behavior": "truncate"})
	f.Write(path+"/config/crl", map[string]any{"auto_rebuild": true, "auto_rebuild_grace_period": "71h55m"})
	f.Write(path+"/config/auto-tidy", map[string]any{"enabled": true, "tidy_cert_store": true, "tidy_revoked_certs": true})
	f.Write("sys/mounts/"+path+"/tune", map[string]any{
		"audit_non_hmac_request_keys":  []string{"csr", "serial_number"},
		"audit_non_hmac_response_keys": []string{"certificate", "serial_number"},
	})
}

// Write writes data to path as the operator, and returns the response's data.
func (f *Fleet) Write(path string, data map[string]any) map[string]any {
	f.t.Helper()
	secret, err := f.client.Logical().WriteWithContext(f.t.Context(), path, data)
	return f.responseData(secret, err)
}

// Patch applies a JSON merge patch to path as the operator.
func (f *Fleet) Patch(path string, data map[string]any) {
	f.t.Helper()
	f.responseData(f.client.Logical().JSONMergePatch(f.t.Context(), path, data))
}

// Read returns the data at path, or nil if the path does not exist.
func (f *Fleet) Read(path string) map[string]any {
	f.t.Helper()
	return f.responseData(f.client.Logical().ReadWithContext(f.t.Context(), path))
}

// List returns the keys below path.
func (f *Fleet) List(path string) []string {
	f.t.Helper()
	var keys []string
	items, _ := f.responseData(f.client.Logical().ListWithContext(f.t.Context(), path))["keys"].([]any)
	for _, key := range items {
		keys = append(keys, fmt.Sprint(key))
	}
	return keys
}

// Delete deletes path as the operator.
func (f *Fleet) Delete(path string) {
	f.t.Helper()
	f.responseData(f.client.Logical().DeleteWithContext(f.t.Context(), path))
}

func (f *Fleet) responseData(secret *api.Secret, err error) map[string]any {
	f.t.Helper()
	must.OK(f.t, err)
	if secret == nil {
		return nil
	}
	return secret.Data
}

// CanSign reports whether the given role of [PKIPath] signs a certificate for name, which is a DNS
// name or an IP address.
func (f *Fleet) CanSign(role, name string) bool {
	f.t.Helper()
	data := map[string]any{"csr": newCSR(f.t, []string{name}), "use_csr_common_name": false}
	secret, err := f.client.Logical().WriteWithContext(f.t.Context(), PKIPath+"/sign/"+role, data)
	var responseErr *api.ResponseError
	if err != nil && (!errors.As(err, &responseErr) || responseErr.StatusCode != http.StatusBadRequest) {
		f.t.Fatal(err)
	}
	return err == nil && secret != nil
}

// Capabilities creates a token with the given policies and the default policy, and returns the
// token's capabilities on each path.
func (f *Fleet) Capabilities(policies, paths []string) map[string][]string {
	f.t.Helper()
	secret, err := f.client.Logical().WriteWithContext(f.t.Context(), "auth/token/create-orphan",
		map[string]any{"policies": policies, "ttl": "5m"})
	must.OK(f.t, err)
	client, err := f.client.CloneWithHeaders()
	must.OK(f.t, err)
	client.SetToken(secret.Auth.ClientToken)
	result, err := client.Logical().WriteWithContext(f.t.Context(), "sys/capabilities-self", map[string]any{"paths": paths})
	response := f.responseData(result, err)
	capabilities := map[string][]string{}
	for _, path := range paths {
		list, _ := response[path].([]any)
		for _, capability := range list {
			capabilities[path] = append(capabilities[path], fmt.Sprint(capability))
		}
	}
	return capabilities
}
