// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/installtest"
	"funlab.casa/omen/internal/testutil/must"
)

// newKeylimeAgentHost returns a host with a stopped Keylime agent. The agent's start command is
// /bin/sleep.
func newKeylimeAgentHost(t *testing.T, profile string) *testHost {
	t.Helper()
	return newHostWithoutTPM(t).withKeylimeAgent(profile)
}

func (h *testHost) withKeylimeAgent(profile string) *testHost {
	table := fmt.Sprintf("profile = %q\n", profile)
	if profile == keylime.Agent {
		table += "common_name = \"agent.keylime.test\"\nkey = \"file\"\n"
	}
	h.certs = map[string]string{"agent": table + "[certificate.service]\nstart = [\"/bin/sleep\"]\npid_file = \"/run/agent.pid\"\nlog = \"/var/log/agent.log\"\n"}
	return h
}

func (h *testHost) writeAgentConf(text string) {
	h.t.Helper()
	h.writeFile("etc/keylime/agent.conf", "[agent]\nport = 1\ncontact_port = 1\n"+text, 0o644)
}

func testPortOfUnregisteredAgent(t *testing.T) {
	h := newKeylimeAgentHost(t, keylime.Agent)
	agent := exec.CommandContext(t.Context(), "/bin/sleep", "3600")
	must.OK(t, agent.Start())
	t.Cleanup(func() { _ = agent.Wait() }) // canceling the test's context kills the process
	h.writeFile("run/agent.pid", fmt.Sprintln(agent.Process.Pid), 0o644)
	registrar := must.Get(net.Listen("tcp", "127.0.0.1:0"))(t)
	h.writeAgentConf(fmt.Sprintf("registrar_port = %d\n", registrar.Addr().(*net.TCPAddr).Port))
	h.wantResult("ports", Problem, "is running, but not listening there")
	must.OK(t, registrar.Close())
	h.wantResult("ports", Problem, "its registrar at "+registrar.Addr().String()+" does not respond")
}

var keylimeAgentCheckTests = map[string]func(*testing.T){
	"keylime-units": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.units = []service.State{{Name: "keylime_agent.service", Enabled: true}}
		h.wantOK("keylime-units")
		h.units[0].Enabled = false
		h.wantResult("keylime-units", Warning, "keylime_agent.service: the unit is not enabled")
	},
	"keylime-agent-tpm": func(t *testing.T) {
		const check = "keylime-agent-tpm"
		h := newHostWithTPM(t).withKeylimeAgent(keylime.Agent)
		h.tpm["ek"] = `"rsa2048"`
		h.wantOK(check)
		h.writeAgentConf("tpm_hash_alg = \"sm3_256\"\n")
		h.wantResult(check, Problem, "the PCR bank sm3_256 of its tpm_hash_alg is not active")
		h.writeAgentConf("tpm_encryption_alg = \"ecc\"\n")
		h.wantResult(check, Warning, `selects the endorsement key "p256", but this host logs in with "rsa2048"`)
		h.tpm["ek"] = `"p384"`
		h.wantResult(check, Warning, `logs in with "p384"`)
		h.writeAgentConf("tpm_encryption_alg = \"ecc384\"\n")
		h.wantOK(check)
	},
	"keylime-agent-pins": func(t *testing.T) {
		h := newKeylimeAgentHost(t, keylime.PushAgent)
		item := install.Item{Name: "agent", Profile: keylime.PushAgent, CA: h.ca.pem, Service: install.Service{Start: []string{"/bin/sleep"}}}
		installtest.Interrupt(t, &h.newInstaller().Installer, item)
		h.wantOK("keylime-agent-pins")
		must.OK(t, os.Chown(h.path("etc/keylime"), 4711, 4712))
		h.wantResult("keylime-agent-pins", Warning, "another program starts")
	},
	"keylime-agent-address": func(t *testing.T) {
		const check, remote = "keylime-agent-address", "registrar_ip = \"10.10.2.62\"\n"
		h := newKeylimeAgentHost(t, keylime.Agent)
		h.writeAgentConf(remote + "ip = \"0.0.0.0\"\ncontact_ip = \"10.10.2.70\"\n")
		h.wantOK(check)
		h.writeAgentConf(remote + "ip = \"0.0.0.0\"\n")
		h.wantResult(check, Warning, `contact_ip: is set to "127.0.0.1"`)
		h.extraTOML = "[keylime]\nregistrar = \"10.10.2.62\"\naddress = \"agent.keylime.example.test\"\n"
		h.wantOK(check)
		h.extraTOML = ""
		h.writeAgentConf(remote + "ip = \"[::1]\"\ncontact_ip = \"10.10.2.70\"\n")
		h.wantResult(check, Warning, `ip: is set to "[::1]"`)
		h.writeFile("etc/keylime/agent.conf", "[agent]\nport = 9003\n", 0o644)
		h.wantResult(check, Warning, `contact_port: is set to "9002", but port is "9003"`)

		registrar, err := net.Listen("tcp", "127.0.0.1:0")
		must.OK(t, err)
		h.writeAgentConf(fmt.Sprintf("registrar_port = %d\n", registrar.Addr().(*net.TCPAddr).Port))
		h.wantOK(check)
		must.OK(t, registrar.Close())
		h.wantResult(check, Warning, "no registrar runs on this host")

		h = newKeylimeAgentHost(t, keylime.PushAgent)
		h.writeAgentConf(remote + "verifier_url = \"https://10.10.2.62:8881\"\n")
		h.wantOK(check)
		h.writeAgentConf(remote + "verifier_url = \"https://localhost:1\"\n")
		h.wantResult(check, Warning, "no verifier runs on this host")
		h.writeAgentConf(remote + "verifier_url = \"\"\n")
		h.wantResult(check, Warning, "is not a verifier's URL")
	},
	"keylime-agent-identity": func(t *testing.T) {
		const check = "keylime-agent-identity"
		h := newKeylimeAgentHost(t, keylime.Agent)
		h.wantOK(check) // the default UUID works for a single agent
		h.writeFile("var/log/agent.log", "ERROR Failed to register agent: Registration forbidden - {}\n", 0o644)
		h.wantResult(check, Warning, "is set to Keylime's default")
		h.writeFile("var/log/agent.log", "", 0o644)
		h.writeAgentConf("uuid = \"hash_ek\"\nagent_data_path = \"\"\n")
		h.wantOK(check) // an agent that has never run has no agent_data.json

		const forbidden, activated = "ERROR Failed to register agent: Registration forbidden - {}\n", "INFO SUCCESS: Agent a activated\n"
		h.writeFile("var/log/agent.log", activated+forbidden, 0o644)
		h.wantResult(check, Problem, "agent_data.json was lost")
		h.writeFile("var/log/agent.log", forbidden+activated, 0o644)
		h.wantOK(check)

		agent := exec.CommandContext(t.Context(), "/bin/sleep", "3600")
		must.OK(t, agent.Start())
		t.Cleanup(func() { _ = agent.Wait() }) // canceling the test's context kills the process
		h.writeFile("run/agent.pid", fmt.Sprintln(agent.Process.Pid), 0o644)
		h.writeFile("var/lib/keylime/agent_data.json", "{}", 0o600)
		h.wantOK(check)
		must.OK(t, os.Remove(h.path("var/lib/keylime/agent_data.json")))
		h.wantResult(check, Warning, "agent_data.json: the file is missing")
	},
}
