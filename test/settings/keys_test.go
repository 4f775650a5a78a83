// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"fmt"
	"strings"

	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/bootlogs"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/util/pemutil"
)

// testsByKey returns the test for each key of fleet.toml, keyed by the key's path in the schema.
func testsByKey() map[string]func(*fixture) {
	all := map[string]func(*fixture){
		"server":                 testServer,
		"namespace":              testNamespace,
		"shared":                 testSharedKey,
		"host.*.address":         testAddress,
		"host.*.group":           testGroup,
		"host.*.push_agent":      testPushAgent,
		"host.*.quarantine":      func(f *fixture) { testQuarantine(f, "quarantine") },
		"host.*.auto_quarantine": func(f *fixture) { testQuarantine(f, "auto_quarantine") },
		"host.*.ssh":             testSSH,
		"host.*.tpm":             testTPM,
		"host.*.was":             testWasKey,
		"host.*.*":               testCustomProgram,
		"defaults.*":             func(f *fixture) { testSharedService(f, "[defaults]", "") },
		"group.*.*":              func(f *fixture) { testSharedService(f, "[group.web]", "group = 'web'\n") },
	}
	for key, test := range map[string]func(*fixture, level){
		"agent_version": testAgentVersion,
		"attest":        testAttest,
		"boot":          testBoot,
		"boot_options":  testBootOptions,
		"boot_signers":  testBootSigners,
		"login_key":     testLoginKey,
		"secrets":       testSecrets,

		"attest_programs":     testAttestPrograms,
		"require_attestation": testRequireAttestation,
		"ssh_user":            testSSHUser,
		"trust":               testTrust,
		"ttl":                 testTTL,
	} {
		for _, lvl := range []level{inDefaults, inGroup, inHost} {
			all[string(lvl)+"."+key] = func(f *fixture) { test(f, lvl) }
		}
	}
	for _, name := range program.BuiltInNames() {
		all["host.*."+name] = func(f *fixture) { testProgram(f, name) }
	}
	return all
}

// testServer checks that a host renews through the second address when the first is unreachable.
func testServer(f *fixture) {
	const second = "https://" + testnet.SpireIP + ":8200"
	f.initialize("--address", testnet.BaoAddress, "--address", second)
	h := f.newHost()
	f.wantInvalid("server = \"https://"+testnet.SpireIP+":8300\"\n"+h.fleetTable(), "does not match")

	f.apply(fmt.Sprintf("server = [%q, %q]\n", testnet.BaoAddress, second) + h.fleetTable())
	before := h.certificate()
	h.run(0, "echo 127.0.0.1 spire."+testnet.Domain+" >/etc/hosts && omen-agent renew")
	if h.certificate().Equal(before) {
		f.Error("the certificate was not renewed")
	}
}

func testSharedKey(f *fixture) {
	const name = "www." + testnet.Domain
	f.initialize()
	hosts := []*host{f.newHost(), f.newHost()}
	tables := ""
	for _, h := range hosts {
		tables += fmt.Sprintf("[host.%s]\nnginx = [%q, %q]\n", h.Name, h.FQDN(), name)
	}
	f.wantInvalid(tables, "already belongs to host")

	f.apply(fmt.Sprintf("shared = [%q]\n", name) + tables)
	for _, h := range hosts {
		f.wantNames(h.certificate(), h.FQDN(), name)
	}
}

// testAddress uses a host name that does not resolve, so that omen can reach the host only through
// the "address" setting.
func testAddress(f *fixture) {
	f.initialize("--keylime")
	h := f.newKeylimeHost("registrar")
	f.apply(fmt.Sprintf("[host.unresolvable]\naddress = %q\nregistrar = %q\n", h.IP, h.FQDN()))
	f.wantNames(h.keylimeCertificate("registrar"), h.FQDN(), h.IP, "localhost", "127.0.0.1", "::1")
}

func testGroup(f *fixture) {
	const groups = "[group.short]\nttl = \"2h\"\n[group.long]\nttl = \"48h\"\n"
	f.initialize()
	h := f.newHost()
	f.apply(groups + h.fleetTable() + `group = "long"`)
	h.wantLifetime("48h")

	f.apply(groups + h.fleetTable() + `group = "short"`)
	h.run(0, "omen-agent renew")
	h.wantLifetime("2h")
}

func testSSH(f *fixture) {
	f.initialize()
	h := f.newBareHost()
	h.configure("nginx", "")
	h.addSudoer("deploy")
	h.startSSH("deploy", 2222)
	f.apply(fmt.Sprintf("[host.unresolvable]\nssh_user = \"nobody\"\nssh = \"deploy@%s:2222\"\nnginx = %q\n", h.IP, h.FQDN()))
	f.wantNames(h.certificate(), h.FQDN())

	before := h.certificate()
	f.wantContains(f.runAsOperator(0, "omen renew unresolvable"), "unresolvable has renewed")
	if h.certificate().Equal(before) {
		f.Error("omen renew has not replaced the certificate")
	}

	f.runAsOperator(0, `printf 'Host alias\nHostName `+h.IP+`\nPort 2222\nUser deploy\nHost *\n' >>ssh_config`)
	f.writeFleet(fmt.Sprintf("[host.unresolvable]\nssh = \"alias\"\nnginx = %q\n", h.FQDN()))
	f.runAsOperator(0, "omen renew unresolvable")
	if logins := h.run(0, "grep -c Accepted /var/log/sshd.log"); logins != "3\n" {
		f.Errorf("three runs of omen have logged in %q times", logins)
	}
}

func testSSHUser(f *fixture, lvl level) {
	f.initialize()
	h := f.newBareHost()
	h.configure("nginx", "")
	h.addSudoer("deploy")
	h.startSSH("deploy", 22)
	f.apply(lvl.fleetWith(h, "ssh_user", `"deploy"`, `"root"`))
	f.wantNames(h.certificate(), h.FQDN())
}

func (h *host) addSudoer(user string) {
	h.f.Helper()
	if !h.Exists("/usr/bin/sudo") {
		h.f.Fatal("sudo is missing: run make setup")
	}
	h.run(0, fmt.Sprintf("useradd --home-dir / %[1]s && echo '%[1]s ALL=NOPASSWD: ALL' >/etc/sudoers.d/%[1]s", user))
}

// testTPM enrols a host that has no SSH server, and then assigns the host's name to another TPM.
func testTPM(f *fixture) {
	f.initialize()
	first := f.newBareHost()
	second := f.newBareHost()
	join := strings.TrimSpace(f.runAsOperator(0, "omen join-command nginx")) + " --no-wait"
	for _, h := range []*host{first, second} {
		h.configure("nginx", "")
		f.writeFleet(first.fleetTable() + fmt.Sprintf("tpm = %q\n", h.tpmID()))
		f.runAsOperator(0, "omen apply --yes")
		h.run(0, join)
		f.wantNames(h.certificate(), first.FQDN())
	}
	f.wantContains(first.run(exitRefused, "omen-agent renew"), "host-disabled")
}

func testWasKey(f *fixture) {
	f.initialize()
	h := f.newHost()
	f.apply(h.fleetTable())
	f.wantContains(h.run(0, "omen-agent login --output json"), `"`+h.Name+`"`)

	const name = "renamed." + testnet.Domain
	f.apply(fmt.Sprintf("[host.renamed]\nwas = %q\naddress = %q\nnginx = %q\n", h.Name, h.IP, name))
	f.wantContains(h.run(0, "omen-agent login --output json"), `"renamed"`)
	f.wantNames(h.certificate(), name)
}

func testBoot(f *fixture, lvl level) {
	f.initialize()
	h := f.newHost()
	f.apply(h.fleetTable())
	h.extendPCR("first update")
	h.run(0, "omen-agent login")

	f.apply(lvl.fleetWith(h, "boot", `"enforce"`, `"watch"`))
	h.run(0, "omen-agent login")
	h.extendPCR("second update")
	f.wantContains(h.run(exitRefused, "omen-agent login"), "boot-policy")

	f.apply(lvl.fleetWith(h, "boot", `"watch"`, `"enforce"`))
	h.run(0, "omen-agent login")
}

func testBootOptions(f *fixture, lvl level) {
	testSignedBootKey(f, lvl, "boot_options", `["rw", "init=*"]`, "rescue-shell")
}

func testBootSigners(f *fixture, lvl level) {
	testSignedBootKey(f, lvl, "boot_signers", `["sha256-97508731a2a18b1f68ee4d28713aaa993082796fbdcb6e575b70d5cd9220f6c3"]`, "new-signer")
}

// testSignedBootKey checks that one "omen apply" enforces boot = "signed" on a new host, and that
// the key then admits a changed boot.
func testSignedBootKey(f *fixture, lvl level, key, value, changedBoot string) {
	f.initialize()
	h := f.newHost()
	h.run(0, `sed -i '/^device/a event_log = "/etc/omen-agent/event-log"' `+testnet.AgentConfig)
	boot := func(name string) {
		log := bootlogs.Read(f.T, name)
		must.OK(f.T, h.TPM.Replay(log))
		must.OK(f.T, h.WriteFile("/etc/omen-agent/event-log", log, 0o600))
	}
	const signed = "boot = \"signed\"\n"
	boot(bootlogs.First)
	f.apply(h.fleetTable() + signed)
	boot(changedBoot)
	f.wantContains(h.run(exitRefused, "omen-agent login"), "boot-policy")
	f.apply(lvl.fleetWith(h, key, value, "[]") + signed)
	h.run(0, "omen-agent login")
}

func testSecrets(f *fixture, lvl level) {
	const list = "cd /run/omen-agent/secrets 2>/dev/null && grep -r '' *; true"
	f.initialize()
	f.enableKV()
	h := f.newHost()
	f.runAsOperator(0, "bao kv put kv/shared/wifi key=shared && bao kv put kv/shared/other key=other && bao kv put kv/shared/backup key=shared")
	f.runAsOperator(0, "bao kv put kv/hosts/"+h.Name+"/backup key=own")
	wantFiles := func(want string) {
		f.Helper()
		if got := h.run(0, list); got != want {
			f.Errorf("the host has the secrets %q, want %q", got, want)
		}
	}
	f.apply(h.fleetTable())
	wantFiles("")

	f.apply(lvl.fleetWith(h, "secrets", `["backup", "wifi"]`, `["other"]`))
	wantFiles("backup/key:own\nwifi/key:shared\n")

	f.apply(lvl.fleetWith(h, "secrets", `[]`, `["other"]`), "--prune")
	wantFiles("")
}

// enableKV mounts kv/, and waits until it accepts requests.
func (f *fixture) enableKV() {
	f.Helper()
	f.runAsOperator(0, "bao secrets enable -path=kv kv-v2 && timeout 60 sh -c 'until bao kv put kv/ready key=value; do :; done'")
}

func testTrust(f *fixture, lvl level) {
	f.initialize()
	h := f.newHost()
	f.apply(h.fleetTable())
	h.wantTrusted(false)

	f.apply(lvl.fleetWith(h, "trust", "true", "false"))
	h.wantTrusted(true)

	f.apply(lvl.fleetWith(h, "trust", "false", "true"))
	h.wantTrusted(false)
}

// wantTrusted checks whether OpenSSL can verify the host's certificate against the system trust
// store.
func (h *host) wantTrusted(want bool) {
	h.f.Helper()
	const verify = "openssl verify -untrusted " + certificateDir + "/nginx.pem " + certificateDir + "/nginx.pem"
	if want {
		h.run(0, verify)
	} else {
		h.f.wantContains(h.run(2, verify), "unable to get local issuer certificate")
	}
}

// testSharedService checks that a host gets a service and its settings from another table.
func testSharedService(f *fixture, header, hostKeys string) {
	f.initialize()
	h := f.newBareHost()
	must.OK(f.T, h.WriteLocalConfig(nil))
	h.startSSH("root", 22)
	const service = "tls-client = {names = '{host}." + testnet.Domain + "', files.folder = '/etc/ssl/shared'}"
	f.apply(fmt.Sprintf("%s\n%s\n[host.%s]\n%s", header, service, h.Name, hostKeys))
	installed := must.Get(h.ReadFile("/etc/ssl/shared/tls-client.crt"))(f.T)
	f.wantNames(must.Get(pemutil.ParseCertificates(installed))(f.T)[0], h.FQDN())
}

func testNamespace(f *fixture) {
	f.initialize()
	f.wantInvalid("namespace = \"other\"\n", "does not match BAO_NAMESPACE")
	f.writeFleet(fmt.Sprintf("namespace = %q\n", f.namespace))
	f.wantContains(f.runAsOperator(0, "BAO_NAMESPACE= omen plan"), "namespace: "+f.namespace)
	f.writeFleet("") // the next test has the same directory, but another namespace
}
