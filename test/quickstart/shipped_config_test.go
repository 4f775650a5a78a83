// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestShippedAgentConfigRenews follows the comments in dist/agent.toml and renews with that file,
// first unchanged and then with its Keylime section enabled. The test adds only a table for the
// software TPM.
func TestShippedAgentConfigRenews(t *testing.T) {
	runtime.LockOSThread() // the container is killed when this thread exits
	tools, err := testnet.FindTools()
	must.OK(t, err)
	text, err := os.ReadFile(filepath.Join(tools.Module, "dist/agent.toml"))
	must.OK(t, err)
	example := string(text)
	copyRoots := regexp.MustCompile(`bao read .*`).FindAllString(example, -1)
	if len(copyRoots) != 2 {
		t.Fatalf("the example copies roots with %q", copyRoots)
	}
	createBridge(t)
	h := startServer(t, tools, "", tools.Venv)
	h.mustRun("apt-get -qq install ./openbao-plugin-auth-tpm_*.deb ./omen_*.deb ./omen-agent_*.deb")
	softwareTPM := h.mustRun("cat "+agentConfig) + "\nevent_log = \"none\"\n"

	h.mustRun("omen init" + initFlags)
	h.WriteFile(agentConfig, example+softwareTPM)
	h.mustRun(`cd /etc/omen-agent && cp "$BAO_CACERT" openbao-ca.pem && ` + copyRoots[0])
	tpm := h.runAndMatch("0", "omen-agent identity", `sha256-[0-9a-f]{64}`)
	fleet := "server = \"https://bao.example.test:8200\"\n[host.web3]\ntpm = \"" + tpm + "\"\nnginx = [\"web3.example.test\"]\n"
	renewWithExample(h, fleet)
	h.mustRun("systemctl enable --now omen-agent.service")
	wantServed(t, h.mustRun("cat /etc/omen-agent/root.pem"), "bao", "web3.example.test")

	must.OK(t, h.RootFS().InstallKeylime(tools.Venv))
	h.mustRun("systemd-sysusers; systemd-tmpfiles --create keylime.conf; systemctl daemon-reload")
	h.mustRun("omen init --yes --keylime && cd /etc/omen-agent && " + copyRoots[1])
	keylime, rest, _ := strings.Cut(example, "# A secret")
	keylime = regexp.MustCompile(`(?m)^# (\[|[a-z_]+ +=)`).ReplaceAllString(keylime, "$1")
	h.WriteFile(agentConfig, keylime+"#"+rest+softwareTPM)
	renewWithExample(h, fleet+"verifier = [\"verifier.example.test\"]\nregistrar = [\"registrar.example.test\"]\n")
	h.mustRun("systemctl is-active keylime_verifier.service && systemctl is-active keylime_registrar.service")
	h.runAndMatch("0", "openssl x509 -noout -issuer -in /etc/keylime/certs/verifier-client.crt", "Keylime Clients CA")
}

// renewWithExample applies a fleet file and renews the certificates. It fails the test if
// "omen-agent config check" prints a warning.
func renewWithExample(h *debianHost, fleet string) {
	h.t.Helper()
	h.WriteFile("/root/fleet.toml", fleet)
	h.mustRun("omen apply --yes --no-ssh")
	if output := h.mustRun("omen-agent config check"); strings.Contains(output, "\n") {
		h.t.Errorf("config check printed more than its result:\n%s", output)
	}
	h.mustRun("omen-agent renew && omen-agent verify")
}
