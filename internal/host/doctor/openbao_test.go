// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// sharedServer is the OpenBao server for all tests. sharedOpenBao starts it on first use.
var sharedServer serverHolder

type serverHolder struct {
	server *testServer
	dir    string
}

func (h *serverHolder) close() error {
	if h.server == nil {
		return nil
	}
	return errors.Join(h.server.Close(), os.RemoveAll(h.dir))
}

// testServer is a real OpenBao server with PKI mounts and the plugin built from this source tree.
type testServer struct {
	*baotest.Cluster
	hostCount int
}

const pluginVersion = "v0.2.0"

func sharedOpenBao(t *testing.T) *testServer {
	t.Helper()
	testenv.Require(t, testenv.Swtpm(), baotest.OpenBao())
	if sharedServer.server != nil {
		return sharedServer.server
	}
	dir, err := os.MkdirTemp("", "omen-doctor-plugin-")
	must.OK(t, err)
	sharedServer.dir = dir
	plugin, err := baotest.BuildPlugin(t.Context(), dir, pluginVersion)
	must.OK(t, err)
	vendor := tpmsim.TestCA(t)
	c, err := baotest.Start(context.Background(), baotest.Config{
		Nodes: 1, Plugins: []baotest.Plugin{plugin},
		InitGroups: func(addresses []string) []baotest.InitGroup { return initGroups(vendor, addresses) },
	})
	must.OK(t, err)
	sharedServer.server = &testServer{Cluster: c}
	return sharedServer.server
}

func initGroups(vendor *tpmsim.CA, addresses []string) []baotest.InitGroup {
	audience, err := attest.Audience(addresses[0], "", "auth/tpm")
	if err != nil {
		panic(err)
	}
	role := func(name, enrolmentMethod string) baotest.InitRequest {
		return baotest.InitRequest{Name: "role-" + name, Path: "auth/tpm/role/" + name, Data: map[string]any{
			"pcrs": []string{"0", "2", "4", "7"}, "way_in": enrolmentMethod, "ek_classes": "virtual", "token_no_default_policy": true,
		}}
	}
	pki := func(name string) []baotest.InitRequest {
		return []baotest.InitRequest{
			{Name: name, Path: "sys/mounts/" + name, Data: map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "8760h"}}},
			{Name: name + "-root", Path: name + "/root/generate/internal", Data: map[string]any{"common_name": name, "key_type": "ec", "ttl": "8760h"}},
		}
	}
	return []baotest.InitGroup{
		{Name: "tpm", Requests: []baotest.InitRequest{
			{Name: "enable", Path: "sys/auth/tpm", Data: map[string]any{"type": "tpm", "plugin_version": pluginVersion}},
			{Name: "config", Path: "auth/tpm/config", Data: map[string]any{
				"virtual_roots":    string(listenerca.CertificatePEM(vendor.Root().Raw)),
				"ek_intermediates": string(listenerca.CertificatePEM(vendor.Issuer().Raw)), "audiences": []string{audience},
			}},
			role("keylime", "allow-list"), role("waiting", "pending"),
		}},
		{Name: "pki", Requests: append(pki("pki_int"), pki("pki_clients")...)},
	}
}

func (s *testServer) write(t *testing.T, path string, data map[string]any) {
	t.Helper()
	_, err := s.Nodes[0].Write(t.Context(), path, data)
	must.OK(t, err)
}

func (s *testServer) delete(t *testing.T, path string) {
	t.Helper()
	must.OK(t, s.Nodes[0].Delete(t.Context(), path))
}

// newUnenrolledHost returns a host that is configured for the shared server but has no host record
// there.
func newUnenrolledHost(t *testing.T) *testHost { return newUnenrolledHostWithTPM(t, 0) }

// newUnenrolledHostWithTPM is like newUnenrolledHost, but uses simulated TPM number i.
func newUnenrolledHostWithTPM(t *testing.T, i int) *testHost {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	s := sharedOpenBao(t)
	h := newHostWithSimulator(t, tpmsim.Device(t, i))
	h.openbao["addresses"] = fmt.Sprintf("[%q]", s.Nodes[0].Address)
	h.openbao["ca_file"] = quoted(s.CAFile)
	return h
}

// enrolledHost is a test host with a host record, PKI roles and a policy in OpenBao.
type enrolledHost struct {
	*testHost
	server *testServer
	name   string
	roles  map[string]map[string]any // PKI role templates, keyed by usage
	// denyRoleRead makes the host's policy omit read access to the PKI roles. Handwritten policies
	// and policies from before v0.2.0 lack that access.
	denyRoleRead bool
}

func newEnrolledHost(t *testing.T) *enrolledHost {
	t.Helper()
	h := &enrolledHost{testHost: newUnenrolledHost(t), server: sharedOpenBao(t)}
	h.server.hostCount++
	h.name = fmt.Sprintf("host%d", h.server.hostCount)
	id := h.tpmID()
	h.server.write(t, "auth/tpm/host/"+h.name, map[string]any{"tpm_ids": string(id), "roles": "keylime"})
	// Release the TPM ID, because the next test's host uses the same TPM.
	t.Cleanup(func() {
		must.OK(t, h.server.Nodes[0].Delete(context.Background(), "auth/tpm/host/"+h.name))
		must.OK(t, h.server.Nodes[0].Delete(context.Background(), "auth/tpm/tombstone/"+string(id)))
	})
	h.setCertificate("tenant", "profile = \"keylime-tenant\"\ncommon_name = \"tenant.keylime.test\"\nkey = \"file\"\npath = \"pki_clients\"")
	h.setCertificate("web", "profile = \"general\"\nusage = \"server\"\ncommon_name = \"web.keylime.test\"\nkey = \"file\"\n[certificate.files]\nfolder = \"/etc/omen-doctor-test/web\"")
	h.roles = documentedPKIRoles(t)
	h.writePKIRole("pki_int", "server", []string{"web.keylime.test", "localhost"})
	h.writePKIRole("pki_clients", "client", []string{"tenant.keylime.test"})
	h.writePolicy(h.signPath("pki_int", h.name+".server"), h.signPath("pki_clients", h.name+".client"))
	return h
}

func (h *enrolledHost) signPath(mount, role string) string { return mount + "/sign/" + role }

// tpmID returns the ID of the host's TPM.
func (h *testHost) tpmID() attest.TPMID {
	h.t.Helper()
	c, err := config.LoadTPM(h.writeConfig())
	must.OK(h.t, err)
	identity, err := agent.Identify(h.t.Context(), c, bootPCRs("sha256"))
	must.OK(h.t, err)
	return identity.TPMID
}

// documentedPKIRoles returns the PKI roles that the documentation recommends, keyed by usage.
func documentedPKIRoles(t *testing.T) map[string]map[string]any {
	t.Helper()
	text, err := os.ReadFile("../../../issuer/testdata/pki-roles.json")
	must.OK(t, err)
	var roles struct{ Server, Client map[string]any }
	must.OK(t, json.Unmarshal(text, &roles))
	return map[string]map[string]any{"server": roles.Server, "client": roles.Client}
}

// writePKIRole writes this host's PKI role for usage. The overrides replace individual settings.
func (h *enrolledHost) writePKIRole(mount, usage string, domains []string, overrides ...map[string]any) {
	h.t.Helper()
	role := maps.Clone(h.roles[usage])
	role["allowed_domains"] = domains
	if usage == "server" {
		role["allowed_ip_sans_cidr"] = []string{"127.0.0.1/32"}
	}
	for _, override := range overrides {
		maps.Copy(role, override)
	}
	h.server.write(h.t, mount+"/roles/"+h.name+"."+usage, role)
}

func (h *enrolledHost) writePolicy(paths ...string) {
	h.t.Helper()
	var text strings.Builder
	for _, path := range paths {
		fmt.Fprintf(&text, "path %q {\n capabilities = [\"update\"]\n required_parameters = [\"csr\"]\n allowed_parameters = { \"csr\" = [], \"ttl\" = [], \"format\" = [\"pem\"] }\n}\n", path)
		if !h.denyRoleRead {
			fmt.Fprintf(&text, "path %q {\n capabilities = [\"read\"]\n}\n", strings.Replace(path, "/sign/", "/roles/", 1))
		}
	}
	h.server.write(h.t, "sys/policies/acl/omen-host-"+h.name, map[string]any{"policy": text.String()})
}

// useFakeNode points h at a fake server that returns the given health response. It covers states
// that are hard to produce with a real node.
func useFakeNode(h *testHost, health map[string]any) {
	h.t.Helper()
	node := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(health) }))
	node.Config.ErrorLog = log.New(io.Discard, "", 0)
	node.StartTLS()
	h.t.Cleanup(node.Close)
	h.writeFile("fake.pem", string(certPEM(node.Certificate().Raw)), 0o644)
	h.openbao["addresses"] = fmt.Sprintf("[%q]", node.URL)
	h.openbao["ca_file"] = quoted(h.path("fake.pem"))
}

// unresolvableName has a label that is too long for DNS, so its lookup fails without a query to a
// name server.
const unresolvableName = "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx.test"

var serverCheckTests = map[string]func(*testing.T){
	"openbao-dns": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.openbao["addresses"] = `["https://localhost:8200", "https://127.0.0.1:8200"]`
		h.wantOK("openbao-dns")
		h.openbao["addresses"] = `["https://` + unresolvableName + `:8200"]`
		h.wantResult("openbao-dns", Problem, unresolvableName)
	},
	"openbao-reachable": func(t *testing.T) {
		h := newUnenrolledHost(t)
		h.wantOK("openbao-reachable")
		h.openbao["addresses"] = `["https://127.0.0.1:1"]`
		h.wantResult("openbao-reachable", Problem, "connection refused")
		h.openbao["addresses"] = fmt.Sprintf("[%q, \"https://127.0.0.1:1\"]", sharedOpenBao(t).Nodes[0].Address)
		if results := h.runCheck("openbao-reachable"); results[0].Status != OK || !strings.Contains(results[1].Hint, "lacks the plugin binary") {
			t.Errorf("one node of two is down: %+v", results)
		}
		t.Setenv("HTTPS_PROXY", "http://127.0.0.1:1")
		h.openbao["addresses"] = `["https://` + unresolvableName + `:8200"]`
		if results := h.runCheck("openbao-reachable"); !strings.Contains(results[0].Hint, "HTTPS_PROXY") {
			t.Errorf("an address that others reach by a proxy: %+v", results)
		}
	},
	"openbao-tls": func(t *testing.T) {
		h := newUnenrolledHost(t)
		h.wantOK("openbao-tls")
		h.openbao["tls_server_name"] = `"another.test"`
		h.wantResult("openbao-tls", Problem, "bad-certificate")
		delete(h.openbao, "tls_server_name")
		h.openbao["ca_file"] = quoted(h.path("root.pem"))
		h.wantResult("openbao-tls", Problem, "unknown-ca")
	},
	"openbao-seal": func(t *testing.T) {
		h := newUnenrolledHost(t)
		h.wantOK("openbao-seal")
		node := sharedOpenBao(t).Nodes[0]
		client, err := node.AdminClient()
		must.OK(t, err)
		must.OK(t, client.Sys().SealWithContext(t.Context()))
		h.wantResult("openbao-seal", Problem, "sealed")
		must.OK(t, node.Stop())
		must.OK(t, node.Start(t.Context()))
		h.wantOK("openbao-seal")
		useFakeNode(h, map[string]any{"initialized": false, "sealed": true, "version": "2.7.2", "server_time_utc": time.Now().Unix()})
		h.wantResult("openbao-seal", Problem, "not initialized")
		useFakeNode(h, map[string]any{"initialized": true, "standby": true, "version": "2.7.2", "server_time_utc": time.Now().Unix()})
		h.wantResult("openbao-seal", Warning, "none of the configured addresses is the active node")
	},
	"openbao-version": func(t *testing.T) {
		h := newUnenrolledHost(t)
		h.wantOK("openbao-version")
		useFakeNode(h, map[string]any{"initialized": true, "version": "2.6.2", "server_time_utc": time.Now().Unix()})
		h.wantOK("openbao-version")
		for _, version := range []string{"2.6.1", "1.19.0", "unknown"} {
			useFakeNode(h, map[string]any{"initialized": true, "version": version, "server_time_utc": time.Now().Unix()})
			h.wantResult("openbao-version", Warning, version)
		}
	},
	"clock": func(t *testing.T) {
		h := newUnenrolledHost(t)
		h.wantOK("clock")
		useFakeNode(h, map[string]any{"initialized": true, "version": "2.7.2", "server_time_utc": time.Now().Add(-time.Hour).Unix()})
		h.wantResult("clock", Problem, "differ by 1h0m")
		useFakeNode(h, map[string]any{"initialized": true, "version": "2.7.2", "server_time_utc": time.Now().Add(15 * time.Second).Unix()})
		// Match only the first digit. The offset is 15 s or slightly less, because the node reports
		// whole seconds.
		h.wantResult("clock", Warning, "differ by 1")
	},
}
