// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

const (
	mountPath     = "auth/tpm"
	pluginProgram = "openbao-plugin-auth-tpm"
	version       = "v0.3.0"
	nextVersion   = "v0.3.1"
)

var pcrSelection = attest.Selection{Bank: "sha256", PCRs: []int{0, 2, 4, 7}}

// A testServer is an OpenBao with TLS and the plugin, together with a fake TPM vendor.
type testServer struct {
	t      *testing.T
	node   *baotest.Node
	caFile string
	bao    string // path of the bao binary
	admin  *api.Client
	mount  *attacker.HTTP
	vendor *attacker.Vendor
}

func startTestServer(t *testing.T) *testServer {
	t.Helper()
	testenv.Require(t, baotest.OpenBao())
	if _, err := exec.LookPath("curl"); err != nil {
		t.Fatal("curl is missing: run apt-get install curl")
	}
	bao, err := baotest.FindBao()
	must.OK(t, err)
	c, err := baotest.Start(t.Context(), baotest.Config{
		BaoPath: bao, Nodes: 1, RaftMultiplier: 1,
		Plugins: []baotest.Plugin{{Name: "tpm", Version: version, Binary: buildPlugin(t, t.TempDir(), version)}},
	})
	must.OK(t, err)
	t.Cleanup(func() {
		if text, err := os.ReadFile(c.Nodes[0].LogFile()); err == nil && t.Failed() {
			t.Logf("the end of OpenBao's log:\n%s", text[max(0, len(text)-4000):])
		}
		must.OK(t, c.Close())
	})
	s := &testServer{t: t, node: c.Nodes[0], caFile: c.CAFile, bao: bao}
	s.admin, err = s.node.AdminClient()
	must.OK(t, err)
	roots, err := os.ReadFile(c.CAFile)
	must.OK(t, err)
	s.mount, err = attacker.NewHTTP(s.node.Address, "", mountPath, roots)
	must.OK(t, err)
	s.vendor, err = attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	return s
}

// buildPlugin builds the given version of the plugin in dir, and returns the path of the binary.
func buildPlugin(t *testing.T, dir, version string) string {
	t.Helper()
	testenv.Require(t, baotest.OpenBao())
	plugin, err := baotest.BuildPlugin(t.Context(), dir, version)
	must.OK(t, err)
	return plugin.Binary
}

// pluginDir returns the server's plugin directory.
func (s *testServer) pluginDir() string {
	return filepath.Join(filepath.Dir(s.node.LogFile()), "plugins")
}

// newRunner returns a docRunner whose shell has the variables and files that the documents assume.
func (s *testServer) newRunner(t *testing.T) *docRunner {
	t.Helper()
	r := &docRunner{testServer: s, setup: map[string]func(){}, shell: newShell(t, map[string]string{
		"PATH": filepath.Dir(s.bao) + ":" + os.Getenv("PATH"), "LANG": "C.UTF-8",
		"BAO_ADDR": s.node.Address, "BAO_CACERT": s.caFile, "BAO_TOKEN": s.admin.Token(),
		"VENDOR_ROOTS": s.vendor.PEM(),
	})}
	r.shell.write(t, "vendor-roots.pem", s.vendor.PEM())
	return r
}

func (s *testServer) write(path string, data map[string]any) *api.Secret {
	s.t.Helper()
	secret, err := s.admin.Logical().WriteWithContext(s.t.Context(), path, data)
	must.OK(s.t, err)
	return secret
}

func (s *testServer) delete(path string) {
	s.t.Helper()
	_, err := s.admin.Logical().DeleteWithContext(s.t.Context(), path)
	must.OK(s.t, err)
}

func (s *testServer) read(path string) map[string]any {
	s.t.Helper()
	secret, err := s.admin.Logical().ReadWithContext(s.t.Context(), path)
	must.OK(s.t, err)
	if secret == nil {
		s.t.Fatalf("nothing at %s", path)
	}
	return secret.Data
}

// deleteAll deletes all of the auth method's records of one kind.
func (s *testServer) deleteAll(kind string) {
	s.t.Helper()
	secret, err := s.admin.Logical().ListWithContext(s.t.Context(), mountPath+"/"+kind)
	must.OK(s.t, err)
	if secret == nil {
		return
	}
	for _, name := range secret.Data["keys"].([]any) {
		s.delete(mountPath + "/" + kind + "/" + fmt.Sprint(name))
	}
}

// removeHosts deletes hosts and all tombstones, so that their TPMs can be enrolled again.
func (s *testServer) removeHosts(hosts ...string) {
	s.t.Helper()
	for _, host := range hosts {
		s.delete(mountPath + "/host/" + host)
	}
	s.deleteAll("tombstone")
}

// A fakeHost is a host with a simulated TPM.
type fakeHost struct {
	*attacker.TPM
	server *testServer
	id     string
}

// newHost returns a host that has booted with Secure Boot enabled and the given boot loader.
func (s *testServer) newHost(loader string) *fakeHost {
	s.t.Helper()
	tpm, err := attacker.NewTPM(s.vendor, attacker.P256)
	must.OK(s.t, err)
	withTPMNames, err := attacker.WithTPMName("id:49465800", "SLB9672", "id:00100A00")
	must.OK(s.t, err)
	tpm.EKCertificate, err = s.vendor.Certify(tpm.EK.Public(), withTPMNames)
	must.OK(s.t, err)
	id, err := tpm.ID()
	must.OK(s.t, err)
	h := &fakeHost{TPM: tpm, server: s, id: string(id)}
	h.boot(loader)
	return h
}

// boot resets the TPM's PCRs and measures a new boot with the given boot loader.
func (h *fakeHost) boot(loader string) {
	h.server.t.Helper()
	fresh, err := attacker.NewTPMWithEK(h.server.vendor, h.EK)
	must.OK(h.server.t, err)
	fresh.EKCertificate = h.EKCertificate
	fresh.AK = h.AK
	fresh.Counters = h.Counters
	fresh.Reset()
	must.OK(h.server.t, fresh.Measure(bootEvents(loader)...))
	h.TPM = fresh
}

func (h *fakeHost) pcrDigest() string {
	digest := h.Digest(pcrSelection)
	return hex.EncodeToString(digest[:])
}

func (s *testServer) audience() string {
	audience, err := attest.Audience(s.node.Address, "", mountPath)
	must.OK(s.t, err)
	return audience
}

// tryLogin requests a challenge, sends the login request, and returns the server's response.
func (h *fakeHost) tryLogin(role string, ticket attest.Ticket) *attacker.Response {
	h.server.t.Helper()
	wantedName := ""
	if role == "guests" {
		wantedName = "web5"
	}
	response, err := h.Attest(h.server.t.Context(), h.server.mount, attacker.Login{
		Role: role, Audience: h.server.audience(), Ticket: ticket, WantedName: wantedName,
	})
	must.OK(h.server.t, err)
	return response
}

// login logs in and returns the token's metadata. It fails the test if the login is rejected.
func (h *fakeHost) login(role string) (metadata map[string]string) {
	h.server.t.Helper()
	return h.loginWithTicket(role, nil)
}

func (h *fakeHost) loginWithTicket(role string, ticket attest.Ticket) map[string]string {
	h.server.t.Helper()
	response := h.tryLogin(role, ticket)
	if !response.HasToken() {
		h.server.t.Fatalf("the login of %s was rejected: %d %q", h.id, response.Status, response.Errors)
	}
	var auth struct{ Metadata map[string]string }
	must.OK(h.server.t, json.Unmarshal(response.Auth, &auth))
	return auth.Metadata
}

// wantRejected checks that a login is rejected by the given rule.
func (h *fakeHost) wantRejected(role string, want attest.Rule) {
	h.server.t.Helper()
	if response := h.tryLogin(role, nil); response.Rule() != want {
		h.server.t.Fatalf("%s: %d %q, want the rule %s", h.id, response.Status, response.Errors, want)
	}
}

func setEnv(r *docRunner, values map[string]string) { maps.Copy(r.shell.env, values) }
