// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import (
	"cmp"
	"fmt"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// fleetWithoutAddresses has only DNS names, like the README's fleet.toml.
const fleetWithoutAddresses = `server = "https://bao.example.test:8200"

[host.bao]
verifier  = ["bao.example.test"]
registrar = ["bao.example.test"]
tenant    = ["bao.example.test"]

[host.node1]
agent         = ["node1.example.test"]
attest        = true
`

// suseLayoutScript recreates the paths and the defaults of SUSE's rust-keylime package.
const suseLayoutScript = `set -e
install -d -m 700 -o keylime -g tss /usr/etc/keylime
mv /etc/keylime/agent.conf /usr/etc/keylime/
sed -i -e 's/^uuid = .*/uuid = "generate"/' -e 's/^ip = .*/ip = "0.0.0.0"/' \
	-e 's/^registrar_ip = .*/registrar_ip = "<REMOTE_IP>"/' /usr/etc/keylime/agent.conf
rm -r /etc/keylime /usr/lib/tmpfiles.d/keylime.conf`

// TestKeylimeDistributionsGuide attests a node with SUSE's defaults. The servers use PostgreSQL, and
// have the files of Red Hat's keylime_server role.
func TestKeylimeDistributionsGuide(t *testing.T) {
	e := newKeylimeEnv(t)
	n := e.addNode("node1")
	n.mustRun(suseLayoutScript)
	e.usePostgreSQL()
	e.writeRoleFiles("")
	e.pollFaster()
	e.mustRun("omen init --yes --virtual-roots vendor.pem")
	e.WriteFile("/root/fleet.toml", fleetWithoutAddresses)
	e.expect(0, "! omen apply --yes", "verifier-keys-certs.conf", "make it write tls_dir = /etc/keylime/certs", "^node1: skipped")

	e.runPage(n, page{path: "docs/reference/keylime.md#use-keylime-with-postgresql-suse-or-red-hats-role"})
	e.waitForKeylimeState(n, "attested")

	e.writeRoleFiles(e.mustRun("cat keylime-vars.yml"))
	e.mustRun("omen-agent renew")
	n.mustRun("omen-agent renew")
	e.expect(0, "keylime_tenant -c cvlist", n.uuid())
	e.expect(0, "keylime_tenant -c reglist", n.uuid())
	e.waitForKeylimeState(n, "attested")
	e.waitForNoProblems()
	n.expect(1, "omen-agent doctor | grep contact_ip")
}

// usePostgreSQL starts this machine's PostgreSQL on the test network's bridge, and gives the
// verifier and the registrar a database each.
func (e *keylimeEnv) usePostgreSQL() {
	t := e.t
	t.Helper()
	dir := must.Get(os.MkdirTemp("/tmp", "omen-postgresql-"))(t) // only root may enter the sandbox's TMPDIR
	t.Cleanup(func() { must.OK(t, os.RemoveAll(dir)) })
	nstest.Run(t, "chown", "nobody", dir)
	runAsOwner := func(script string) {
		nstest.Run(t, "setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "env", "--chdir="+dir, "PGDATA=data",
			"sh", "-ec", `set -- /usr/lib/postgresql/*/bin; PATH=$1:$PATH; `+script)
	}
	runAsOwner(`initdb --no-sync --auth trust --encoding UTF8 --username keylime
		echo 'host all all samenet trust' >>data/pg_hba.conf
		pg_ctl start --log log --options "-F -h 10.99.0.1 -k $PWD"`)
	t.Cleanup(func() { runAsOwner("pg_ctl stop") })

	nstest.Run(t, "sh", "-ec", `mkdir "$0"; cp -rL /usr/lib/python3/dist-packages/psycopg2 /usr/lib/*/libpq.so.5 "$0"`, e.RootDir()+"/opt/driver")
	for _, server := range []string{"verifier", "registrar"} {
		runAsOwner("createdb --host 10.99.0.1 --username keylime " + server)
		e.WriteFile("/etc/keylime/"+server+".conf.d/"+server+"-database.conf",
			"["+server+"]\ndatabase_url = postgresql+psycopg2://keylime@10.99.0.1/"+server+"\n")
		e.WriteFile("/etc/systemd/system/keylime_"+server+".service.d/driver.conf",
			"[Service]\nEnvironment=PYTHONPATH=/opt/driver LD_LIBRARY_PATH=/opt/driver\n")
	}
	e.mustRun("systemctl daemon-reload")
}

// writeRoleFiles writes the drop-ins of Red Hat's keylime_server role, for servers that are bound to
// the host's address. variables is YAML that overrides the role's defaults.
func (e *keylimeEnv) writeRoleFiles(variables string) {
	e.t.Helper()
	values := map[string]string{"keylime_server_verifier_tls_dir": "generate"}
	for line := range strings.Lines(variables) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		values[name] = value
	}
	const serverKeys = "tls_dir server_key server_key_password server_cert trusted_client_ca"
	const clientKeys = " client_key client_key_password client_cert trusted_server_ca"
	for server, keys := range map[string]string{"registrar": serverKeys, "verifier": serverKeys + clientKeys} {
		prefix := "/etc/keylime/" + server + ".conf.d/" + server
		text := "[" + server + "]\n"
		e.WriteFile(prefix+"-ip.conf", text+"ip = "+hostAddress(e.name)+"\n")
		for key := range strings.FieldsSeq(keys) {
			text += key + " = " + cmp.Or(values["keylime_server_"+server+"_"+key], "default") + "\n"
		}
		e.WriteFile(prefix+"-keys-certs.conf", text)
	}
}

// TestMigrateHandStartedServersWithUnitsInstalled migrates servers that root has started by hand,
// next to Keylime's disabled units. It then hands the servers over to those units.
func TestMigrateHandStartedServersWithUnitsInstalled(t *testing.T) {
	const units = " keylime_verifier.service keylime_registrar.service"
	e := newKeylimeEnv(t)
	e.mustRun(`sed -i 's/^ip = .*/ip = 0.0.0.0/; s/^enable_agent_mtls = .*/enable_agent_mtls = False/' /etc/keylime/{verifier,registrar,tenant}.conf`)
	e.startServersByHand()
	e.mustRun(manualPKIScript)
	e.mustRun("mkdir /etc/keylime/certs && cp certs/{ca,verifier,registrar}.* /etc/keylime/certs/")
	e.mustRun("omen init --yes --pki pki_int --keylime --virtual-roots vendor.pem")
	n := e.addNode("node1")
	e.writeFilesForStartCommands()
	e.expect(0, "! omen apply --yes bao", "another process was listening", "set start in")

	e.mustRun("cat agent.toml >>/etc/omen-agent/agent.toml") // the existing file names the test's TPM
	e.mustRun("omen apply --yes bao")
	e.mustRun("omen-agent renew")
	e.mustRun("omen-agent verify")
	e.mustRun("! systemctl is-active" + units)

	e.mustRun("systemctl stop omen-agent.service && pkill -f 'bin/keylime_(verifier|registrar)'")
	e.waitForSuccess("! ss -Hltn | grep -E ':88(81|91)'")
	e.mustRun(`sed -i -E '/^(\[certificate.service\]|(start|user|log|pid_file) )/d' /etc/omen-agent/agent.toml`)
	e.mustRun("chown -R keylime: /var/lib/keylime && systemctl enable --now" + units)
	e.mustRun("omen-agent renew && systemctl start omen-agent.service")
	e.expect(0, "omen-agent verify", "keylime_verifier.service", "keylime_registrar.service")

	// The error for a Keylime agent that cannot start must quote the cause.
	e.mustRun(`printf 'attest = true\nagent_version = "0.2.9"\n' >>fleet.toml`)
	n.mustRun("chown root:root /var/lib/keylime && chmod 755 /var/lib/keylime")
	if output := e.expect(0, "! omen apply --yes", "node1: .*Permission denied"); strings.Contains(output, "omen-agent status") {
		t.Error("a hint recommends omen-agent status on a host whose join was rolled back")
	}
	n.mustRun("chown keylime /var/lib/keylime")
	e.expect(1, "omen plan | grep 'omen-agent status'")
	e.expect(0, "omen apply --yes --wait 3m", "^node1 +attested")
}

// writeFilesForStartCommands writes a fleet.toml, and an agent.toml with the servers' start commands.
func (e *keylimeEnv) writeFilesForStartCommands() {
	e.t.Helper()
	const table = `[[certificate]]
profile = "keylime-%[1]s"
[certificate.service]
start    = ["/usr/bin/keylime_%[1]s"]
user     = "root"
log      = "/var/log/keylime-%[1]s.log"
pid_file = "/run/omen-agent/%[1]s.pid"
`
	e.WriteFile("/root/agent.toml", fmt.Sprintf(table, "verifier")+fmt.Sprintf(table, "registrar"))
	e.WriteFile("/root/fleet.toml", serverFleet+"[host.node1]\naddress = \"10.99.0.11\"\nagent = [\"node1.example.test\"]\n")
}
