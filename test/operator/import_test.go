// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestImportKeepsAllDNSNames imports an OpenBao that was configured manually, following
// the v0.1 docs. Applying the resulting fleet file must not remove a name from any host.
func TestImportKeepsAllDNSNames(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	spire := f.NewHost("spire")
	f.WritePKIRole(fleettest.PKIPath, "spire.server", []string{"verifier.keylime.example.test", "registrar.keylime.example.test", "localhost", "10.10.2.62", "127.0.0.1"}, nil)
	f.WritePKIRole(fleettest.ClientsPKIPath, "spire.client", []string{"verifier.keylime.example.test", "tenant.keylime.example.test"}, map[string]any{"server_flag": false, "client_flag": true})
	f.WriteHostPolicy("spire", fleettest.PKIPath+"/sign/spire.server", fleettest.ClientsPKIPath+"/sign/spire.client")
	f.Write(fleettest.AuthPath+"/host/spire", map[string]any{"tpm_ids": string(spire.ID), "roles": fleettest.AuthRole})
	spire.Login()
	f.Enrol("web1", "nginx", "web1.example.test", "www.example.test").Login()
	f.Enrol("web2", "nginx", "www.example.test", "web2.example.test", "10.0.0.2").Login()
	db := f.Enrol("db", "server", "db.example.test")
	f.WritePKIRole(fleettest.PKIPath, "shop", []string{"shop.example.test"}, nil)
	f.WriteHostPolicy("db", fleettest.PKIPath+"/sign/db.server", fleettest.PKIPath+"/sign/shop")
	f.WritePKIRole(fleettest.PKIPath, "web2.wide", []string{"apps.example.test"}, map[string]any{"allow_subdomains": true, "allow_bare_domains": false, "ttl": "12h"})

	file := filepath.Join(t.TempDir(), "fleet.toml")
	runOmen(t, "", "import", "-f", file).expect(10, "(?m)^these hosts are incomplete .*: db$", "several hosts have these names, so they are listed as shared: www.example.test", "web2: pki_int/roles/web2.wide allows every name below apps.example.test")
	runOmen(t, "", "import", "-f", file).expect(1, "already exists", "hint: .*-f FILE")
	f.Delete(fleettest.PKIPath + "/roles/web2.wide")

	got := runOmen(t, "", "import", "-f", "-", "--profile", "postgresql")
	got.expect(0, `Next, run "omen plan"`)
	_, hosts, _ := strings.Cut(got.stdout, "\n\n")
	if want := `server = "` + getenv(t, "BAO_ADDR") + `"
namespace = "` + getenv(t, "BAO_NAMESPACE") + `"
shared = ["www.example.test"]

[host.db]
tpm = "` + string(db.ID) + `"
postgresql = ["db.example.test", "shop.example.test"]

[host.spire]
address = "10.10.2.62"
verifier = ["verifier.keylime.example.test"]
registrar = ["registrar.keylime.example.test"]
tenant = ["tenant.keylime.example.test"]

[host.web1]
nginx = ["web1.example.test", "www.example.test"]

[host.web2]
nginx = ["www.example.test", "web2.example.test", "10.0.0.2"]
`; hosts != want {
		t.Errorf("got:\n%s\nwant:\n%s", hosts, want)
	}

	f.StoreJoinDocument()
	file = filepath.Join(t.TempDir(), "fleet.toml")
	runOmen(t, "", "import", "-f", file, "--profile", "postgresql").expect(0)
	plan := runOmen(t, "", "plan", "-f", file)
	plan.expect(10, `(?m)^~ spire +verifier: add verifier.keylime.example.test, 10.10.2.62$`)
	if strings.Contains(plan.stdout, " remove ") || strings.Contains(plan.stdout, " enrol ") {
		t.Errorf("the plan removes a name or replaces a TPM:\n%s", plan.stdout)
	}
}

// TestImportCSV checks that a CSV list of hosts becomes a fleet file that "omen plan" accepts
// without edits.
func TestImportCSV(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.StoreJoinDocument()
	dir := t.TempDir()
	list := filepath.Join(dir, "servers.csv")
	file := filepath.Join(dir, "fleet.toml")
	must.OK(t, os.WriteFile(list, []byte("\ufeffServers;;\r\nOwner;Hostname;IP\r\nAnn;web3;10.0.0.3\r\n"), 0o600))
	runOmen(t, "", "import", list, "-f", file, "--profile", "nginx", "--domain", "example.test").expect(0, "ignored columns: Owner", "wrote .*fleet.toml with 1 host\n")
	runOmen(t, "", "plan", "-f", file).expect(10, `\+ web3 +enrol over SSH \(root@10.0.0.3\)\n +nginx: add web3.example.test\n`)
	runOmen(t, "host\nweb 3\n", "import", "-", "-f", "-").expect(2, `-:2: "web 3" is not a host name`)
	runOmen(t, "", "import", list, "--profile", "shop").expect(2, "--profile must be one of nginx")
	runOmen(t, "", "import", filepath.Join(dir, "nothing")).expect(2, "no such file")
}
