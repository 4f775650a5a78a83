// SPDX-License-Identifier: Apache-2.0

package join

import (
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/issuer"
	"funlab.casa/omen/tpmsim"
)

// A joinFixture is a host that joins to get one secret. OpenBao and systemd are fakes, so that a
// test can make a single request fail.
type joinFixture struct {
	*Join
	t         *testing.T
	systemd   *systemdtest.Systemd
	published joindoc.Document
	original  string // agent.toml before the first join

	logins    atomic.Int32 // number of logins that still succeed
	isPending atomic.Bool  // whether the other logins wait for approval

	isRestricted atomic.Bool // whether a login gets the token of an unattested host
}

// newJoinFixture must run in namespaces that have a private /etc.
func newJoinFixture(t *testing.T, sim *tpmsim.TPM) *joinFixture {
	t.Helper()
	nstest.Mount(t, "tmpfs", "/var/lib", "tmpfs", 0, "mode=0755")
	nstest.Mount(t, "tmpfs", filepath.Dir(config.DefaultPath), "tmpfs", 0, "mode=0755")
	f := &joinFixture{t: t, systemd: systemdtest.Start(t)}
	f.logins.Store(100)
	f.setUnitState("active")
	f.systemd.SetUnit(pendingJoinUnit, nil)
	f.original = fmt.Sprintf("[tpm]\ndevice = %q\n[seal]\npolicy = \"none\"\n", sim.Device())
	writeFile(t, config.DefaultPath, f.original)

	server := httptest.NewTLSServer(f)
	t.Cleanup(server.Close)
	f.Join = &Join{
		Command:           Command{Address: server.URL, Mount: defaultMount, Extras: []program.Extra{{Kind: program.SecretPrefix, Name: "wifi"}}},
		ConfigPath:        config.DefaultPath,
		Log:               slog.New(slog.DiscardHandler),
		OnPendingApproval: func(attest.Code, bool) error { return nil },
		WatchProgress:     func(*agent.Agent) func() { return func() {} },
	}
	f.published = joindoc.Document{
		Addresses: []string{server.URL}, AuthPath: defaultMount,
		ServerCA: string(issuer.EncodeCertificates([]*x509.Certificate{server.Certificate()})),
	}
	f.publish("first")
	return f
}

// ServeHTTP implements http.Handler.
func (f *joinFixture) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/v1/auth/tpm/challenge":
		json.NewEncoder(w).Encode(map[string]any{"data": attest.Challenge{
			Challenge: []byte("sealed"), Kind: attest.KindKnown, Nonce: make([]byte, attest.SecretSize),
			PCRSelection: attest.Selection{Bank: "sha256", PCRs: []int{0}},
		}})
	case "/v1/auth/tpm/login":
		if f.logins.Add(-1) >= 0 {
			metadata := `"host": "web"`
			if f.isRestricted.Load() {
				metadata += `, "unattested": "given-up"`
			}
			fmt.Fprintf(w, `{"data": {}, "auth": {"client_token": "b.token", "lease_duration": 600, "metadata": {%s}}}`, metadata)
			return
		}
		rule := attest.RuleBootPolicy
		if f.isPending.Load() {
			rule = attest.RulePending
		}
		w.WriteHeader(rule.Status())
		fmt.Fprintf(w, `{"errors": [%q]}`, attest.RefusalPrefix+string(rule))
	case "/v1/kv/data/hosts/web/wifi":
		fmt.Fprintln(w, `{"data": {"data": {"psk": "value"}}}`)
	default:
		http.NotFound(w, r)
	}
}

// publish switches the command to a document with the given role and a new root.
func (f *joinFixture) publish(role string) {
	f.published.Role = role
	f.published.PKI = joindoc.Mount{Path: "pki_int", Root: newRootPEM(f.t, role)}
	f.document = must.Get(f.published.Encode())(f.t)
	f.Command.Digest = joindoc.Digest(f.document)
}

func (f *joinFixture) setUnitState(state string) {
	f.systemd.SetUnit(unitfile.Agent, systemdtest.Properties{"ActiveState": state})
}

func (f *joinFixture) joinFile(name string) string {
	return filepath.Join(filepath.Dir(f.ConfigPath), DirName, name)
}

func (f *joinFixture) mustJoin() {
	f.t.Helper()
	must.Get(f.Run(f.t.Context()))(f.t)
	f.systemd.TakeCalls()
}

// interrupt leaves the files of a first join that was killed after it replaced agent.toml.
func (f *joinFixture) interrupt() {
	t := f.t
	h := must.Get(f.inspectHost(t.Context(), true))(t)
	defer h.close()
	p := must.Get(f.makePlan(t.Context(), h))(t)
	must.OK(t, h.stageFirstJoin(p))
	must.OK(t, h.dir.commit())
}

// wantRole checks that agent.toml, the document and the root all come from the given call of publish.
func (f *joinFixture) wantRole(role string) {
	t := f.t
	t.Helper()
	c := must.Get(config.Load(f.ConfigPath))(t)
	data := must.Get(os.ReadFile(f.joinFile(documentName)))(t)
	document := must.Get(joindoc.Parse(data))(t)
	if c.OpenBao.Role != role || document.Role != role {
		t.Errorf("agent.toml has the role %q and the document %q, want %q", c.OpenBao.Role, document.Role, role)
	}
	wantContent(t, f.joinFile(pkiRootName), document.PKI.Root)
	wantExists(t, f.joinFile(clientsRootName), document.KeylimeClients != nil)
}

const installedCertificate = "/var/lib/web/web.crt"

func (f *joinFixture) installCertificate() { f.installNamedCertificate("web") }

func (f *joinFixture) installNamedCertificate(name string) {
	t := f.t
	ca := testca.New(t, "web")
	chain, key := ca.Issue(t, testca.LeafOptions{Name: "web.example.test", Usages: testca.ClientUsage()})
	deliveries := must.Get(install.Deliver(t.Context(), []install.Order{{
		Installer: &install.Installer{Set: install.Set{Name: name, Folder: "/var/lib/" + name}},
		Items: []install.Item{{
			Name: name, Profile: config.General, Usage: x509.ExtKeyUsageClientAuth,
			Chain: chain, Key: key, CA: ca.Bundle(), Service: install.Service{Action: config.ActionNone},
		}},
	}}, func(install.Stage) {}))(t)
	must.OK(t, deliveries[0].Err)
}

// installKeylimeCertificate installs the certificate of Keylime's tenant, which needs no service.
func (f *joinFixture) installKeylimeCertificate() {
	t := f.t
	must.OK(t, os.MkdirAll("/etc/keylime", 0o755))
	nstest.Mount(t, "tmpfs", "/etc/keylime", "tmpfs", 0, "mode=0755")
	writeFile(t, "/etc/keylime/tenant.conf", "[tenant]\n")
	ca := testca.New(t, "keylime")
	chain, key := ca.Issue(t, testca.LeafOptions{Name: "tenant.example.test", Usages: testca.ClientUsage()})
	deliveries := must.Get(install.Deliver(t.Context(), []install.Order{{
		Installer: &install.Installer{Set: install.KeylimeSet},
		Items:     []install.Item{{Name: "tenant", Profile: "keylime-tenant", Chain: chain, Key: key, CA: ca.Bundle()}},
	}}, func(install.Stage) {}))(t)
	must.OK(t, deliveries[0].Err)
}

// damageSet makes it impossible to list the installed certificates.
func (f *joinFixture) damageSet() {
	writeFile(f.t, filepath.Join(install.DefaultStateDir, "damaged", record.OriginalName), "{")
}
