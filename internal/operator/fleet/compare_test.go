// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/pkirole"
)

// empty is an OpenBao that omen init made ready.
func empty() *Observed {
	return NewObserved(openbao.Fleet{Document: joindoc.Document{
		Addresses: []string{"https://bao.example.test:8200"}, AuthPath: "auth/tpm", Role: "omen",
		PKI: joindoc.Mount{Path: "pki_int"}, KeylimeClients: &joindoc.Mount{Path: "pki_keylime_clients"},
	}})
}

func (t *Observed) setRole(path string, fields map[string]any) {
	mount, name, _ := strings.Cut(path, "/roles/")
	t.Roles[path], _ = pkirole.ReadRole(mount, name, fields)
}

// make makes a change as OpenBao does, as far as a plan goes by it.
func (t *Observed) make(c openbao.Change) {
	text, _ := json.Marshal(c.Data)
	data := map[string]any{}
	decoder := json.NewDecoder(strings.NewReader(string(text)))
	decoder.UseNumber() // as OpenBao's client
	_ = decoder.Decode(&data)
	kind, name, _ := strings.Cut(strings.TrimPrefix(c.Path, "auth/tpm/"), "/")
	switch {
	case strings.Contains(c.Path, "/roles/"):
		if c.Verb == openbao.VerbDelete {
			delete(t.Roles, c.Path)
			return
		}
		role := map[string]any{"new_field": "kept"}
		if c.Verb == openbao.VerbPatch {
			role = maps.Clone(t.Roles[c.Path].Fields)
		}
		maps.Copy(role, data)
		t.setRole(c.Path, role)
	case strings.HasPrefix(c.Path, "sys/policies/acl/omen-host-"):
		t.Policies[strings.TrimPrefix(c.Path, "sys/policies/acl/omen-host-")], _ = data["policy"].(string)
	case strings.HasSuffix(c.Path, "/rename"):
		if record, enrolled := t.Hosts[strings.TrimSuffix(name, "/rename")]; enrolled {
			t.Hosts[data["to"].(string)] = record
			delete(t.Hosts, strings.TrimSuffix(name, "/rename"))
		}
	case kind == "host":
		name = strings.TrimSuffix(name, "/replace")
		record := t.Hosts[name]
		if id, ok := data["tpm_ids"].(string); ok {
			record.TPMIDs = []attest.TPMID{attest.TPMID(id)}
		}
		if roles, ok := data["roles"].(string); ok {
			record.Roles = []string{roles}
		} else if ok := data["roles"] != nil; ok {
			record.Roles = c.Data["roles"].([]string)
		}
		if data["pcr_digests"] != nil {
			record.PCRDigests = c.Data["pcr_digests"].([]string)
		}
		t.Hosts[name] = record
	default:
		panic(c.String())
	}
}

// allowed are names with their hosts, by usage: what hosts that are enrolled can have signed.
func (t *Observed) allowed() map[Claim][]string {
	all := map[Claim][]string{}
	for _, path := range slices.Sorted(maps.Keys(t.Roles)) {
		_, enrolled := t.Hosts[owner(path)]
		if role := t.Roles[path].Name; !enrolled || !strings.Contains(t.Policies[owner(path)], "/sign/"+role+`"`) {
			continue
		}
		for _, usage := range t.Roles[path].Usages() {
			for _, name := range t.Roles[path].Names() {
				who := all[Claim{usage, name}]
				if !slices.Contains(who, owner(path)) {
					all[Claim{usage, name}] = append(who, owner(path))
				}
			}
		}
	}
	return all
}

func compared(t *testing.T, f *Fleet, there *Observed, o Options) *Diff {
	t.Helper()
	plan, err := Compare(f, there, o)
	if err != nil {
		t.Fatal(err)
	}
	return plan
}

func said(p *Diff) []string {
	lines := []string{}
	for _, d := range p.Hosts {
		lines = append(lines, d.Sign()+" "+d.Host+"  "+d.String())
	}
	return append(lines, p.Remarks...)
}

func tpm(digit string) string { return "sha256-" + strings.Repeat(digit, 64) }

const two = head + `
[host.web3]
tpm = "` + tpmA + `"
nginx = ["web3.example.test", "www.example.test", "10.0.0.3"]
[host.web4]
nginx = ["web4.example.test"]
`

const shop = head + `
[host.web3]
tpm = "` + tpmA + `"
shop = ["web3.test"]
shop-client = ["web3.test"]
`

const here = head + `
[host.web5]
address = "localhost"
nginx = ["web5.example.test"]
`

func isLocal(t Target) bool { return t.Host == "localhost" }

// stories are files one after the other, applied whole. The last step finds nothing to do.
func TestStories(t *testing.T) {
	for name, story := range map[string][]struct {
		file    string
		options Options
		bend    func(*Observed)
		want    []string
	}{
		"two hosts": {
			{two, Options{}, nil, []string{
				"+ web3  becomes the TPM sha256-aaaaaaaa…; may have web3.example.test, www.example.test, 10.0.0.3 for nginx",
				"+ web4  becomes the TPM that root@web4 shows over ssh; may have web4.example.test for nginx",
			}},
			{two, Options{}, nil, []string{"+ web4  becomes the TPM that root@web4 shows over ssh"}},
			{two, Options{NoSSH: true}, nil, []string{"web4 has no TPM yet: run on it what omen join-line nginx prints"}},
			{two, Options{}, func(there *Observed) {
				there.make(there.Enrol("web4", attest.TPMID(tpm("b"))))
			},
				[]string{"~ web4  has not joined yet, and will do so by ssh to root@web4"}},
			{two, Options{}, func(there *Observed) {
				there.Hosts["web4"] = openbao.Host{TPMIDs: there.Hosts["web4"].TPMIDs, Roles: []string{"omen"}, LastSeen: time.Now()}
			}, []string{"~ web4  has not joined yet, and will do so by ssh to root@web4"}},
			{two, Options{}, func(there *Observed) { there.make(compared(t, parsed(t, two), there, Options{}).Hosts[0].Joined) }, []string{}},
		},
		"this machine": {
			{here, Options{IsHere: isLocal}, nil, []string{"+ web5  becomes the TPM of this machine; may have web5.example.test for nginx"}},
			{here, Options{IsHere: isLocal}, func(there *Observed) {
				there.make(there.Enrol("web5", attest.TPMID(tpm("b"))))
			}, []string{"~ web5  has not joined yet, and is this machine"}},
		},
		"a name moves": {
			{two, Options{NoSSH: true}, nil, nil},
			{strings.NewReplacer(`, "www.example.test"`, "", `"web4.example.test"`, `"web4.example.test", "www.example.test"`, "[host.web4]", "[host.web4]\ntpm=\""+tpm("b")+"\"").Replace(two), Options{}, nil, []string{
				"~ web3  may no longer have www.example.test for nginx",
				"+ web4  becomes the TPM sha256-bbbbbbbb…; may have www.example.test for nginx",
			}},
		},
		"a name goes": {
			{two, Options{NoSSH: true}, nil, nil},
			{strings.Replace(two, `, "www.example.test"`, "", 1), Options{NoSSH: true}, nil, []string{
				"web3 may still have www.example.test for nginx: omen apply --prune removes it",
				"web4 has no TPM yet: run on it what omen join-line nginx prints",
			}},
			{strings.Replace(two, `, "www.example.test"`, "", 1), Options{NoSSH: true, Prune: true}, nil, []string{
				"~ web3  may no longer have www.example.test for nginx",
				"web4 has no TPM yet: run on it what omen join-line nginx prints",
			}},
		},
		"a program goes": {
			{two, Options{NoSSH: true}, nil, nil},
			{head + "[host.web3]\ntpm = \"" + tpmA + "\"\n", Options{}, nil, []string{
				"web3 may still have web3.example.test, www.example.test, 10.0.0.3 for nginx: omen apply --prune removes it",
			}},
			{head + "[host.web3]\ntpm = \"" + tpmA + "\"\n", Options{Prune: true}, nil, []string{
				"~ web3  may no longer have web3.example.test, www.example.test, 10.0.0.3 for nginx",
			}},
			{head, Options{Prune: true}, nil, []string{"not in fleet.toml and not changed: web3"}},
		},
		"somebody changed a role": {
			{two, Options{NoSSH: true}, nil, nil},
			{two, Options{NoSSH: true}, func(there *Observed) { there.Roles["pki_int/roles/web3.nginx"].Fields["client_flag"] = true }, []string{
				"~ web3  client_flag for nginx changes to false",
				"web4 has no TPM yet: run on it what omen join-line nginx prints",
			}},
		},
		"another lifetime and board, boot states": {
			{head + "[host.a]\ntpm=\"" + tpmA + "\"\nnginx=[\"a.test\"]\n", Options{}, nil, nil},
			{head + "[host.a]\ntpm=\"" + tpm("b") + "\"\nttl=\"90m\"\nboot=\"enforce\"\nnginx=[\"a.test\"]\n", Options{}, nil, []string{
				"~ a  becomes the TPM sha256-bbbbbbbb…; sha256-aaaaaaaa… is banned; certificates for nginx are valid for 1h30m",
				"boot state of a will be enforced by the next omen apply after its first login",
			}},
			{head + "[host.a]\nboot=\"enforce\"\nttl=\"90m\"\nnginx=[\"a.test\"]\n", Options{}, func(there *Observed) {
				there.Hosts["a"] = openbao.Host{TPMIDs: there.Hosts["a"].TPMIDs, Roles: []string{"omen"}, LastSeen: time.Now()}
			}, []string{
				"boot state of a is not checked: role omen has no check enabled. Run bao write auth/tpm/role/omen secure_boot=monitor, then omen apply after the next login of the host",
			}},
			{head + "[host.a]\nboot=\"enforce\"\nnginx=[\"a.test\"]\n", Options{}, func(there *Observed) {
				there.Hosts["a"] = openbao.Host{TPMIDs: there.Hosts["a"].TPMIDs, LastSeen: time.Now()}
				there.Booted["a"] = &bootpolicy.State{Bank: "sha256", PCRs: []int{0}, PCRDigest: "00ff"}
			}, []string{"~ a  certificates for nginx are valid for 24h; may log in with role omen; is refused if its boot state changes"}},
			{head + "[host.a]\nnginx=[\"a.test\"]\n", Options{}, nil, []string{}},
			{head + "[host.a]\nboot=\"watch\"\nnginx=[\"a.test\"]\n", Options{}, nil, []string{"~ a  is accepted with any boot state; changes are recorded"}},
		},
		"programs of their own": {
			{shop, Options{}, func(there *Observed) {
				there.Hosts["web3"] = openbao.Host{TPMIDs: []attest.TPMID{tpmA}, Roles: []string{"omen"}, LastSeen: time.Now()}
				there.setRole("pki_int/roles/web3.backup", map[string]any{"server_flag": true, "allowed_domains": []any{"backup.test"}})
				there.Policies["web3"] = "path \"pki_int/sign/web3.backup\" { capabilities = [\"update\"] }\n"
			}, []string{"~ web3  may have web3.test for shop; may have web3.test for shop-client"}}, // set up without omen, and not to join
			{head + "[host.web3]\ntpm = \"" + tpmA + "\"\nshop = \"web3.test\"\n", Options{}, nil, []string{
				"web3 may still have web3.test for shop-client: omen apply --prune removes it",
			}},
			{head + "[host.web3]\ntpm = \"" + tpmA + "\"\n", Options{Prune: true}, nil, []string{
				"~ web3  may no longer have web3.test for shop; may no longer have web3.test for shop-client",
			}},
			{head + "[host.web3]\ntpm = \"" + tpmA + "\"\n", Options{Prune: true}, func(there *Observed) {
				if there.Roles["pki_int/roles/web3.backup"] == nil || there.Policies["web3"] != "path \"pki_int/sign/web3.backup\" { capabilities = [\"update\"] }\n" {
					t.Errorf("a role of people's own is gone: %v, %s", there.Roles, there.Policies["web3"])
				}
			}, []string{}},
		},
		"a program more": {
			{head + "[host.a]\nnginx=[\"a.test\"]\n", Options{}, nil, nil},
			{head + "[host.a]\nnginx=[\"a.test\"]\napache=[\"a.test\"]\n", Options{}, func(there *Observed) {
				there.Hosts["a"] = openbao.Host{TPMIDs: []attest.TPMID{tpmA}, Roles: []string{"omen"}, LastSeen: time.Now()}
				there.Policies["a"] = strings.TrimPrefix(there.Policies["a"], joining)
			}, []string{"~ a  joins again by ssh to root@a; may have a.test for apache"}},
			{head + "[host.a]\nnginx=[\"a.test\"]\napache=[\"a.test\"]\n", Options{}, nil, []string{"~ a  has not joined yet, and will do so by ssh to root@a"}},
			{head + "[host.a]\nnginx=[\"a.test\"]\napache=[\"a.test\"]\nshop=[\"a.test\"]\n", Options{NoSSH: true}, nil, []string{
				"~ a  may have a.test for shop", "a gets another program: run on it what omen join-line nginx apache shop prints",
				"a: omen-agent must be newer than v0.2 for shop; OpenBao does not know which version it is",
			}},
		},
		"a name of a host before": {
			{two, Options{NoSSH: true}, nil, nil},
			{head + "[host.web3]\ntpm=\"" + tpm("b") + "\"\nnginx=[\"new.test\"]\n", Options{}, func(there *Observed) {
				there.Policies["web3"] += "path \"*\" { capabilities = [\"sudo\"] }\n"
				delete(there.Hosts, "web3")
			}, []string{
				"+ web3  becomes the TPM sha256-bbbbbbbb…; may have new.test for nginx; may no longer have web3.example.test, www.example.test, 10.0.0.3 for nginx",
			}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			there := empty()
			for _, step := range story {
				if step.bend != nil {
					step.bend(there)
				}
				f := parsed(t, step.file)
				plan := compared(t, f, there, step.options)
				if d := cmp.Diff(step.want, said(plan)); step.want != nil && d != "" {
					t.Error(d)
				}
				for _, c := range plan.Changes() {
					there.make(c)
				}
				for _, d := range compared(t, f, there, step.options).Hosts {
					if len(d.Changes)+len(d.Frees) > 0 {
						t.Errorf("again there is to do: %s  %s %v", d.Host, d, d.Changes)
					}
				}
			}
		})
	}
}

// Wherever the changes stop, no name is two hosts', and the next plan goes on from there.
func TestStoppedAnywhere(t *testing.T) {
	file := func(a, b, c string) string {
		return head + fmt.Sprintf("[host.a]\ntpm=%q\nnginx=[%s]\n[host.b]\ntpm=%q\napache=[%s]\n[host.c]\ntpm=%q\naddress=\"10.0.0.3\"\nverifier=[%s]\n", tpm("a"), a, tpm("b"), b, tpm("c"), c)
	}
	first := parsed(t, file(`"x.test", "10.0.0.1"`, `"y.test"`, `"z.test"`))
	second := parsed(t, file(`"y.test", "z.test"`, `"x.test", "10.0.0.1"`, `"new.test"`))
	for _, o := range []Options{{}, {Prune: true}} {
		for stop := 0; ; stop++ {
			there := empty()
			for _, c := range compared(t, first, there, o).Changes() {
				there.make(c)
			}
			changes := compared(t, second, there, o).Changes()
			if stop > len(changes) {
				break
			}
			for _, c := range slices.Concat(changes[:stop], compared(t, second, after(t, there, changes[:stop]), o).Changes()) {
				there.make(c)
				for name, hosts := range there.allowed() {
					if len(hosts) > 1 && !Everywhere(name.Name) {
						t.Fatalf("stopped after %d: %s is of %v", stop, name.Name, hosts)
					}
				}
			}
			if plan := compared(t, second, there, o); len(plan.Changes()) > 0 {
				t.Errorf("stopped after %d there is left to do: %v", stop, plan.Changes())
			}
		}
	}
}

// after is a copy of what is there, with some changes made.
func after(t *testing.T, there *Observed, changes []openbao.Change) *Observed {
	t.Helper()
	next := *there
	next.Hosts, next.Roles, next.Policies = maps.Clone(there.Hosts), maps.Clone(there.Roles), maps.Clone(there.Policies)
	for _, c := range changes {
		next.make(c)
	}
	return &next
}

func TestConflicts(t *testing.T) {
	root := func(bend func(*x509.Certificate)) map[string][]*x509.Certificate {
		ca := new(x509.Certificate)
		bend(ca)
		return map[string][]*x509.Certificate{"pki_int": {ca}}
	}
	for name, c := range map[string]struct {
		file string
		bend func(*Observed)
		want string
	}{
		"another OpenBao": {two, func(there *Observed) { there.Addresses = []string{"https://other.test"} },
			"fleet.toml:1: server https://bao.example.test:8200 does not match: this OpenBao (BAO_ADDR) is reached by hosts at https://other.test:443"},
		"a TPM of another host": {two, func(there *Observed) { there.Hosts["old"] = openbao.Host{TPMIDs: []attest.TPMID{tpmA}} },
			"fleet.toml:4: the TPM of host web3 already belongs to host old in OpenBao: to rename it, add was = \"old\""},
		"a name of a host that is not in the file": {two, func(there *Observed) {
			there.Hosts["old"] = openbao.Host{}
			there.setRole("pki_int/roles/old.nginx", map[string]any{"server_flag": true, "allowed_domains": []any{"web4.example.test"}})
		}, "fleet.toml:6: web4.example.test is listed for host web4, but belongs to host old by pki_int/roles/old.nginx"},
		"a name by a role that people wrote": {two, func(there *Observed) {
			there.Hosts["web3"] = openbao.Host{}
			there.setRole("pki_int/roles/web3.server", map[string]any{"server_flag": true, "allowed_domains": []any{"web4.example.test"}})
		}, "fleet.toml:6: web4.example.test is listed for host web4, but belongs to host web3 by pki_int/roles/web3.server"},
		"a name that the CA may not sign": {two, func(there *Observed) {
			there.Authorities = root(func(ca *x509.Certificate) { ca.PermittedDNSDomains = []string{"web3.example.test", "www.example.test"} })
		}, "fleet.toml:7: nginx: the name constraints of pki_int do not allow web4.example.test; the CA is only for web3.example.test, www.example.test: remove the name"},
		"no CA for Keylime's clients": {head + "[host.a]\ntenant=[\"a.test\"]\n", func(there *Observed) { there.KeylimeClients = nil },
			"fleet.toml:3: tenant: this OpenBao has no CA for Keylime's clients: create it with omen init --keylime"},
		"a policy in JSON": {two, func(there *Observed) {
			there.Hosts["web4"], there.Policies["web4"] = openbao.Host{}, `{"path": {"secret/*": {"capabilities": ["read"]}}}`
		}, "fleet.toml:6: cannot extend policy omen-host-web4: it is in JSON: rewrite it in HCL"},
	} {
		there := empty()
		c.bend(there)
		if _, err := Compare(parsed(t, c.file), there, Options{}); err == nil || !strings.HasPrefix(err.Error(), c.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s:\ngot  %v\nwant %s", name, err, c.want)
		}
	}
}

// What people wrote into a host's policy stays, and what omen wrote is there once.
func TestPolicyOfOthers(t *testing.T) {
	there := empty()
	there.Hosts["web3"] = openbao.Host{TPMIDs: []attest.TPMID{tpmA}, Roles: []string{"omen"}, LastSeen: time.Now()}
	there.Policies["web3"] = "# backups\npath \"secret/web3\" {\n  capabilities = [\"read\"]\n}\n" +
		"path \"pki_int/sign/web3.nginx\" { capabilities = [\"update\"] }\npath \"pki_int/sign/web3.server\" { capabilities = [\"update\"] }\n"
	for _, c := range compared(t, parsed(t, strings.Split(two, "[host.web4]")[0]), there, Options{}).Changes() {
		there.make(c)
	}
	want := `# backups
path "secret/web3" {
  capabilities = ["read"]
}

path "pki_int/sign/web3.server" { capabilities = ["update"] }
path "pki_int/sign/web3.nginx" {
  capabilities        = ["update"]
  required_parameters = ["csr"]
  allowed_parameters  = { "csr" = [], "ttl" = [], "format" = [] }
}
path "pki_int/roles/web3.nginx" {
  capabilities = ["read"]
}
path "auth/tpm/host/web3/report" {
  capabilities = ["update"]
}
`
	if d := cmp.Diff(want, there.Policies["web3"]); d != "" {
		t.Error(d)
	}
}

func TestPermits(t *testing.T) {
	_, network, err := net.ParseCIDR("10.0.0.0/8")
	if err != nil {
		t.Fatal(err)
	}
	dns := &x509.Certificate{PermittedDNSDomains: []string{"example.test"}, ExcludedDNSDomains: []string{".secret.example.test"}}
	addresses := &x509.Certificate{PermittedIPRanges: []*net.IPNet{network}}
	for name, want := range map[string]bool{
		"example.test": true, "a.example.test": true, "myexample.test": false, "secret.example.test": true, "a.secret.example.test": false,
		"10.1.2.3": true, "192.0.2.1": false, "fd00::1": false,
	} {
		if got := permits([]*x509.Certificate{dns, addresses}, name); got != want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
