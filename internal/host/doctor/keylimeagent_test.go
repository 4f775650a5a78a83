// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"testing"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/testutil/must"
)

// keylimeAgentHost has a Keylime agent that is not running. Its program is sleep.
func keylimeAgentHost(t *testing.T, profile string) *machine {
	t.Helper()
	h := bareHost(t)
	table := fmt.Sprintf("profile = %q\n", profile)
	if profile == keylime.Agent {
		table += "common_name = \"agent.keylime.test\"\nkey = \"file\"\n"
	}
	h.certs = map[string]string{"agent": table + "[certificate.service]\nstart = [\"/bin/sleep\"]\npid_file = \"/run/agent.pid\"\nlog = \"/var/log/agent.log\"\n"}
	return h
}

func (h *machine) agentSettings(text string) {
	h.t.Helper()
	h.place("etc/keylime/agent.conf", "[agent]\nport = 1\n"+text, 0o644)
}

var keylimeAgentBreaks = map[string]func(*testing.T){
	"keylime-units": func(t *testing.T) {
		h := bareHost(t)
		h.units = []service.State{{Name: "keylime_agent.service", Enabled: true}}
		h.good("keylime-units")
		h.units[0].Enabled = false
		h.bad("keylime-units", Warning, "keylime_agent.service: it is not enabled")
	},
	"keylime-agent-address": func(t *testing.T) {
		const check, remote = "keylime-agent-address", "registrar_ip = \"10.10.2.62\"\n"
		h := keylimeAgentHost(t, keylime.Agent)
		h.agentSettings(remote + "ip = \"0.0.0.0\"\ncontact_ip = \"10.10.2.70\"\n")
		h.good(check)
		h.agentSettings(remote + "ip = \"0.0.0.0\"\n")
		h.bad(check, Warning, `contact_ip: it is "127.0.0.1"`)
		h.agentSettings(remote + "ip = \"[::1]\"\ncontact_ip = \"10.10.2.70\"\n")
		h.bad(check, Warning, `ip: it is "[::1]"`)

		registrar, err := net.Listen("tcp", "127.0.0.1:0")
		must.OK(t, err)
		h.agentSettings(fmt.Sprintf("registrar_port = %d\n", registrar.Addr().(*net.TCPAddr).Port))
		h.good(check)
		must.OK(t, registrar.Close())
		h.bad(check, Warning, "no registrar runs on this host")

		h = keylimeAgentHost(t, keylime.PushAgent)
		h.agentSettings(remote + "verifier_url = \"https://10.10.2.62:8881\"\n")
		h.good(check)
		h.agentSettings(remote + "verifier_url = \"https://localhost:1\"\n")
		h.bad(check, Warning, "no verifier runs on this host")
		h.agentSettings(remote + "verifier_url = \"\"\n")
		h.bad(check, Warning, "names no verifier")
	},
	"keylime-agent-identity": func(t *testing.T) {
		const check = "keylime-agent-identity"
		h := keylimeAgentHost(t, keylime.Agent)
		h.bad(check, Warning, "the default of every Keylime agent")
		h.agentSettings("uuid = \"hash_ek\"\nagent_data_path = \"\"\n")
		h.good(check) // an agent that has never run has no agent_data.json

		const forbidden, activated = "ERROR Failed to register agent: Registration forbidden - {}\n", "INFO SUCCESS: Agent a activated\n"
		h.place("var/log/agent.log", activated+forbidden, 0o644)
		h.bad(check, Problem, "agent_data.json was lost")
		h.place("var/log/agent.log", forbidden+activated, 0o644)
		h.good(check)

		agent := exec.CommandContext(t.Context(), "/bin/sleep", "3600")
		must.OK(t, agent.Start())
		t.Cleanup(func() { _ = agent.Wait() }) // killed by its context
		h.place("run/agent.pid", fmt.Sprintln(agent.Process.Pid), 0o644)
		h.place("var/lib/keylime/agent_data.json", "{}", 0o600)
		h.good(check)
		must.OK(t, os.Remove(h.path("var/lib/keylime/agent_data.json")))
		h.bad(check, Warning, "agent_data.json: it is missing")
	},
}
