// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"net/url"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/util/termsafe"
)

// The values that rust-keylime ships with.
const (
	stockAddress     = "127.0.0.1"
	stockVerifierURL = "https://localhost:8881"
	stockUUID        = "d432fbb3-d2f1-4a97-9ef7-75bd81c00000"
)

const agentConf = keylime.ConfigDir + "/agent.conf"

func keylimeAgentChecks() []Check {
	return []Check{
		{
			Name: "keylime-units", Area: AreaService, root: true, run: checkKeylimeUnits,
			Asks:   "Keylime's units are enabled, so that attestation resumes after a reboot",
			Remedy: "enable the unit",
		},
		{
			Name: "keylime-agent-address", Area: AreaService, root: true, run: ofKeylimeAgent(checkAgentAddresses),
			Asks:   "Keylime's agent has no loopback address for a registrar or verifier on another host, and does not offer them one",
			Remedy: "correct the setting in " + agentConf + ", and restart the Keylime agent",
		},
		{
			Name: "keylime-agent-identity", Area: AreaService, root: true, run: ofKeylimeAgent(checkAgentIdentity),
			Asks:   "Keylime's agent has its own UUID, still has `agent_data.json`, and its log shows no refusal by the registrar",
			Remedy: install.ReregisterRemedy,
		},
	}
}

func checkKeylimeUnits(ctx context.Context, p *exam) []Result {
	var names []string
	for _, survey := range p.surveyed(ctx) {
		for _, s := range survey.Services {
			if _, ofKeylime := keylime.Find(s.Profile); ofKeylime && strings.HasSuffix(s.Service, ".service") {
				names = append(names, s.Service)
			}
		}
	}
	states, err := p.units(ctx, names)
	if err != nil {
		return notApplicable("systemd does not answer: %v", err)
	}
	return eachOf(states, "Keylime has no unit on this host", judgeKeylimeUnit)
}

func judgeKeylimeUnit(unit service.State) []Result {
	if !unit.Enabled {
		return warning(unit.Name, termsafe.Command("systemctl", "enable", unit.Name), "it is not enabled, and will not start at the next boot")
	}
	return ok(unit.Name, "enabled")
}

// ofKeylimeAgent makes a check that applies only to a host with a Keylime agent.
func ofKeylimeAgent(check func(*exam, *install.AgentSurvey) []Result) func(context.Context, *exam) []Result {
	return func(ctx context.Context, p *exam) []Result {
		for _, set := range p.sets() {
			agent, err := set.SurveyAgent(ctx)
			if err != nil { // keylime-settings or the check of services reports it
				return notApplicable("not checked: %v", err)
			}
			if agent != nil {
				return check(p, agent)
			}
		}
		return notApplicable("Keylime's agent is not configured")
	}
}

func checkAgentAddresses(p *exam, agent *install.AgentSurvey) []Result {
	var results []Result
	registrar := agent.Settings.Get("registrar_ip", stockAddress)
	registrarHere := p.hasProfile(keylime.Registrar)
	if isLoopback(registrar) && !registrarHere {
		results = checkLocalServer("registrar_ip", registrar, "registrar", agent.Settings.Get("registrar_port", "8890"))
	}
	if agent.Push {
		text := agent.Settings.Get("verifier_url", stockVerifierURL)
		switch verifier, err := url.Parse(text); {
		case err != nil || verifier.Hostname() == "":
			results = append(results, warning("verifier_url", "", "it is %q, which names no verifier", text)...)
		case isLoopback(verifier.Hostname()) && !p.hasProfile(keylime.Verifier):
			results = append(results, checkLocalServer("verifier_url", text, "verifier", verifier.Port())...)
		}
	} else if !isLoopback(registrar) && !registrarHere && !p.hasProfile(keylime.Verifier) {
		for _, key := range []string{"ip", "contact_ip"} {
			if value := agent.Settings.Get(key, stockAddress); isLoopback(value) {
				results = append(results, warning(key, "", "it is %q, which a verifier on another host cannot reach; the registrar is %q", value, registrar)...)
			}
		}
	}
	return or(results, ok("", "its registrar is %q", registrar))
}

// checkLocalServer warns if a setting names a server on this host, and nothing listens on its port.
func checkLocalServer(key, value, server, port string) []Result {
	number, _ := strconv.Atoi(port) // nothing listens on port 0
	listens, err := service.HasListener(number)
	if err != nil {
		return unreadable(key, err)
	}
	if listens {
		return nil
	}
	return warning(key, "", "it is %q, but no %s runs on this host", value, server)
}

func isLoopback(host string) bool {
	address, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return host == "localhost" || err == nil && address.IsLoopback()
}

func (p *exam) hasProfile(profile string) bool {
	return slices.ContainsFunc(p.config.Certificates, func(c config.Certificate) bool { return c.Profile == profile })
}

func checkAgentIdentity(p *exam, agent *install.AgentSurvey) []Result {
	var results []Result
	if agent.Rejected != nil {
		results = problem("", "", "%v", agent.Rejected)
	}
	if agent.Running {
		file := agentDataPath(agent.Settings)
		_, err := os.Stat(p.under(file))
		if errors.Is(err, fs.ErrNotExist) {
			results = append(results, warning(file, "restore the file from a backup; or else, "+install.ReregisterRemedy,
				"it is missing: at its next restart, as in a renewal, the Keylime agent creates a new AK, which the registrar refuses (403)")...)
		} else if err != nil {
			results = append(results, unreadable(file, err)...)
		}
	}
	uuid := agent.Settings.Get("uuid", stockUUID)
	if uuid == stockUUID {
		results = append(results, warning("uuid", `set uuid = "hash_ek" in `+agentConf+", restart the Keylime agent, and add it to the verifier under its new UUID",
			"it is the default of every Keylime agent, %s: only one host can register with it", stockUUID)...)
	}
	return or(results, ok("", "its uuid is %q", uuid))
}

// agentDataPath returns the file in which the agent keeps its AK.
func agentDataPath(settings keylime.Settings) string {
	file := settings.Get("agent_data_path", "")
	if file == "" || file == "default" {
		file = "agent_data.json"
	}
	if path.IsAbs(file) {
		return file
	}
	return path.Join(cmp.Or(settings.Get("keylime_dir", ""), "/var/lib/keylime"), file)
}
