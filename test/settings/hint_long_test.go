// SPDX-License-Identifier: Apache-2.0

//go:build long

package settings

import (
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// Exit codes of omen-agent.
const (
	exitUnreachable = 4
	exitIssuing     = 6
)

// TestHintsRepairJoinedHost breaks the dependencies of a joined host one by one, and follows the
// resulting hints. The last steps change OpenBao's listener, so the order matters.
func TestHintsRepairJoinedHost(t *testing.T) {
	f := startTestEnv(t).newFixture(t)
	f.initialize()
	f.enableKV()
	h := f.newHost()
	fleet := h.fleetTable() + `secrets = ["app"]`
	f.runAsOperator(0, "bao kv put kv/shared/app keytab=good")
	f.apply(fleet)

	checkBinarySecretHint(h)
	checkMissingSecretHint(h)
	checkDefaultIssuerHint(h)
	checkListenerCAHint(h)
	checkListenerNameHint(h, fleet)
}

const keytabPath = "/run/omen-agent/secrets/app/keytab"

func checkBinarySecretHint(h *host) {
	f := h.f
	const content = "\x05\x02\xff\xfe\x00\x80"
	wantFile := func(want string) {
		f.Helper()
		if got := h.run(0, "cat "+keytabPath); got != want {
			f.Errorf("the file contains %q, want %q", got, want)
		}
	}
	must.OK(f.T, f.operator.WriteFile("keytab", content))
	f.runAsOperator(0, "bao kv put kv/shared/app keytab=@keytab")
	output := h.run(exitIssuing, "omen-agent secrets")
	wantFile("good")

	f.wantContains(output, "Store a binary file")
	f.runAsOperator(0, "base64 keytab | bao kv put kv/shared/app keytab:base64=-")
	h.run(0, "omen-agent secrets")
	wantFile(content)

	h.run(0, "rm -r /run/omen-agent && omen-agent unseal")
	wantFile(content)
}

func checkMissingSecretHint(h *host) {
	f := h.f
	f.runAsOperator(0, "bao kv delete kv/shared/app")
	h.run(0, "omen-agent secrets")
	f.wantContains(h.run(0, "omen-agent status"), "secret app: no value in OpenBao")
	f.wantContains(h.run(0, "omen-agent status --output json"), `"kind": "secret"`)

	f.runAsOperator(0, "bao kv put kv/shared/app keytab=good")
	h.run(0, "omen-agent secrets")
	if status := h.run(0, "omen-agent status --output json"); strings.Contains(status, `"kind": "secret"`) {
		f.Errorf("the alarm is still raised:\n%s", status)
	}
}

func checkDefaultIssuerHint(h *host) {
	f := h.f
	f.runAsOperator(0, "bao delete pki_int/issuer/default")
	f.wantContains(h.run(exitIssuing, "omen-agent renew"), "The CA cannot issue certificates")
	f.runAsOperator(0, "omen init --yes && omen apply --yes")
	h.run(0, "omen-agent renew")
}

func checkListenerCAHint(h *host) {
	f := h.f
	f.replaceListener(f.network.Bao.Host.FQDN())
	output := h.run(exitUnreachable, "omen-agent renew")
	f.wantContains(output, `from a new CA, run "omen init" and then "omen apply"`)
	f.wantContains(output, "addresses in [openbao] of "+testnet.AgentConfig)
	f.runAsOperator(0, "omen init --yes && omen apply --yes")
	h.run(0, "omen-agent renew")
}

func checkListenerNameHint(h *host, fleet string) {
	f := h.f
	const address = "https://" + testnet.SpireIP + ":8200"
	f.replaceListener("other." + testnet.Domain)
	f.wantContains(h.run(exitUnreachable, "omen-agent renew"), `run "omen init --address <URL>" on the operator's machine, change server in fleet.toml, and run "omen apply"`)
	f.writeFleet(fmt.Sprintf("server = %q\n%s", address, fleet))
	f.runAsOperator(0, "export BAO_ADDR="+address+" && omen init --yes --address "+address+" && omen apply --yes")
	h.run(0, "omen-agent renew")
}

// replaceListener installs a listener certificate from a new CA, for name and OpenBao's IP address.
// The operator trusts the new CA, but the hosts do not.
func (f *fixture) replaceListener(name string) {
	f.Helper()
	ca, err := listenerca.New("CA for " + name)
	must.OK(f.T, err)
	cert, key, err := ca.IssueServerCert(name, []string{name}, []net.IP{net.ParseIP(testnet.SpireIP)})
	must.OK(f.T, err)
	must.OK(f.T, f.operator.WriteFile("tls.crt", string(cert)))
	must.OK(f.T, f.operator.WriteFile("tls.key", string(key)))
	must.OK(f.T, f.operator.WriteFile("ca.crt", string(ca.PEM())))
	f.runAsOperator(0, "cp tls.crt tls.key /etc/openbao/ && cp ca.crt "+testnet.BaoCAFile)
	must.OK(f.T, f.network.Bao.Process.Signal(syscall.SIGHUP))
	f.runAsOperator(0, "timeout 60 sh -c 'until bao status -address=https://"+testnet.SpireIP+":8200; do :; done'")
}

// TestSecretDeletionConditions checks that a host deletes its secrets if an
// operator quarantines or removes it. The host must keep them if OpenBao has merely lost the host's
// record, as after a restore.
func TestSecretDeletionConditions(t *testing.T) {
	f := startTestEnv(t).newFixture(t)
	f.initialize()
	f.enableKV()
	h := f.newHost()
	fleet := h.fleetTable() + `secrets = ["app"]`
	f.runAsOperator(0, "bao kv put kv/shared/app keytab=good")
	f.apply(fleet)
	wantSecret := func(code int, want bool) {
		t.Helper()
		h.run(code, "omen-agent secrets")
		if h.Exists(keytabPath) != want {
			t.Fatalf("the host has its secret: %t, want %t", !want, want)
		}
	}

	f.runAsOperator(0, "bao delete auth/tpm/host/"+h.Name+" && bao delete auth/tpm/tombstone/"+h.tpmID())
	wantSecret(exitRefused, true)
	f.wantContains(h.run(0, "omen-agent status"), "secret app is kept but not updated")
	f.runAsOperator(0, "omen apply --yes")
	wantSecret(0, true)

	f.runAsOperator(0, "omen quarantine --yes "+h.Name)
	wantSecret(exitRefused, false)
	f.runAsOperator(0, "omen enable --yes "+h.Name)
	wantSecret(0, true)

	f.runAsOperator(0, "omen remove --yes "+h.Name)
	wantSecret(exitRefused, false)
}
