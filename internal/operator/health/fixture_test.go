// SPDX-License-Identifier: Apache-2.0

package health

import (
	"crypto/x509"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/x509util"
)

const (
	address  = "https://bao.example.test:8200"
	rolePath = "pki_int/roles/web.nginx"
)

// fixture is the snapshot of a healthy fleet with one host, and shortcuts to its parts.
type fixture struct {
	*snapshot.Snapshot
	t      *testing.T
	file   *fleet.Fleet
	web    *snapshot.Host
	cert   *snapshot.Certificate
	signer *openbao.CA
	probe  *snapshot.Probe
}

func section[T any](value T) snapshot.Section[T] { return snapshot.Section[T]{Value: value} }

func sections[T any](key string, value T) map[string]snapshot.Section[T] {
	return map[string]snapshot.Section[T]{key: section(value)}
}

// newChain returns an intermediate CA and its root.
func newChain(t *testing.T, name string) []*x509.Certificate {
	t.Helper()
	return must.Get(pemutil.ParseCertificates(testca.NewWithExpiry(t, name, time.Now().AddDate(5, 0, 0)).Bundle()))(t)
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	chain := newChain(t, "fleet")
	root := x509util.EncodePEM(chain[1])
	document := joindoc.Document{Addresses: []string{address}, AuthPath: "auth/tpm", Role: "omen", ServerCA: root, PKI: joindoc.Mount{Path: "pki_int", Root: root}}
	f := &fixture{t: t, signer: &openbao.CA{KeyID: "k", Default: true, Mount: "pki_int", ID: "i", Chain: chain}}
	f.file = must.Get(fleet.Parse("fleet.toml", []byte(`server = "`+address+`"`+"\n[host.web]\nnginx = 'web.test'\nsecrets = 'app'")))(t)
	var policy string
	for _, path := range []string{rolePath, "pki_int/sign/web.nginx", "kv/data/*", "auth/tpm/host/web/report"} {
		policy += fmt.Sprintf(`path %q { capabilities = ["read", "update"] }`+"\n", path)
	}
	f.Snapshot = &snapshot.Snapshot{
		Time: time.Now(), AuthPath: "auth/tpm", Mounts: []string{"pki_int"}, HasAllHosts: true,
		Fleet:          section(openbao.Fleet{Digest: "now", RecordsLoginKeys: true, Document: document}),
		Documents:      map[string]*joindoc.Document{"now": &document},
		Listeners:      map[string][]snapshot.Probe{"now": {{Address: address}}},
		Config:         section(openbao.Config{Audiences: []string{must.Get(attest.Audience(address, "", "auth/tpm"))(t)}}),
		LoginRoles:     sections("omen", openbao.LoginRole{EnrolmentMethod: "pending", HostPolicy: true}),
		HostPolicies:   section(map[string]string{"web": policy}),
		Issuers:        sections("pki_int", []*openbao.CA{f.signer}),
		IssuerSettings: sections("pki_int", snapshot.IssuerSettings{Usage: "issuing-certificates"}),
		KV:             openbao.KVVersion2,
		Secrets:        section(map[string]openbao.SecretState{"shared/app": {HasValue: true}}),
		Keylime:        keylimestatus.NewAttestations(&keylimestate.Fleet{Poll: &keylimestate.Poll{}}),
	}
	f.probe = &f.Listeners["now"][0]
	f.addHost()
	return f
}

func (f *fixture) addHost() {
	fields := map[string]any{"use_csr_common_name": true, "use_csr_sans": true}
	must.OK(f.t, json.Unmarshal(must.Get(json.Marshal(f.file.Hosts[0].Certificates()[0].RoleFields()))(f.t), &fields))
	role := must.Get(pkirole.ParseRole("pki_int", "web.nginx", fields))(f.t)
	f.cert = &snapshot.Certificate{
		Name: "nginx", Role: rolePath, Names: role.Names(), PKIRole: role, NotAfter: f.Time.Add(day), State: report.Served,
		Installed: &condition.Content{Names: role.Names(), Lifetime: day},
	}
	f.web = &snapshot.Host{Certificates: []*snapshot.Certificate{f.cert},
		Name: "web", State: openbao.StateActive, Roles: []string{"omen"}, LastSeen: f.Time, LoginKey: &loginkey.Status{DefaultKey: "ed25519-aa", FromLogin: true},
		Report: &openbao.Report{
			Document: "now", Roots: x509util.Fingerprints(f.signer.Chain[1:]),
			Certificates: []report.Certificate{{Name: "nginx"}}, Secrets: []report.Secret{{Name: "app", State: report.SecretPresent}}}}
	f.Hosts = []*snapshot.Host{f.web}
}

// useOlderDocument makes the host report a join document with a different listener CA.
func (f *fixture) useOlderDocument() {
	older := f.Fleet.Value.Document
	older.ServerCA = x509util.EncodePEM(newChain(f.t, "old")[1])
	f.Documents["older"] = &older
	f.web.Report.Document = "older"
}

func (f *fixture) trustForeignRoot() {
	root := newChain(f.t, "foreign")[1]
	f.KnownRoots = planner.RootDigests(&f.Fleet.Value.Document)
	f.web.Report.Roots = append(f.web.Report.Roots, x509util.Fingerprint(root))
}

func (f *fixture) raise(kind, level string) {
	f.web.Report.Alarms = []report.Alarm{{Kind: kind, Level: level, Since: f.Time}}
}
