// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"fmt"
	"strings"
)

// AgentConfig is the path of omen-agent's configuration file on every host.
const AgentConfig = "/etc/omen-agent/agent.toml"

// A Certificate is a [[certificate]] table in agent.toml.
type Certificate struct {
	Name, Profile, CommonName string
	Key                       string // key mode; defaults to "sealed"
	Path, Anchor              string // PKI mount and trust anchor; default to the values in [pki]
	DNS, IP, Agents           []string
	AgentVersion              string
	Service                   *Service
}

// A Service is the [certificate.service] table of a certificate.
type Service struct {
	Start              []string
	User, Log, PIDFile string
	Probe              string
}

// SpireCertificates returns the four certificates of the host spire. omen-agent starts their
// services directly, because the test network has no systemd.
func SpireCertificates() []Certificate {
	return []Certificate{
		{
			Name: "verifier", Profile: "keylime-verifier", CommonName: "verifier.keylime." + Domain,
			DNS: []string{"localhost"}, IP: []string{SpireIP, "127.0.0.1"},
			Service: pythonService("verifier", SpireIP+":8881"),
		},
		clientCertificate("verifier-client", "verifier"),
		{
			Name: "registrar", Profile: "keylime-registrar", CommonName: "registrar.keylime." + Domain,
			DNS: []string{"localhost"}, IP: []string{SpireIP, "127.0.0.1"},
			Service: pythonService("registrar", SpireIP+":8891"),
		},
		clientCertificate("tenant", "tenant"),
	}
}

// clientCertificate returns a certificate that is issued by the CA for Keylime clients.
func clientCertificate(name, host string) Certificate {
	return Certificate{
		Name: name, Profile: "keylime-" + name, CommonName: host + ".keylime." + Domain,
		Path: ClientCAMount, Anchor: ClientCAAnchorFile,
	}
}

func pythonService(name, probe string) *Service {
	return &Service{
		Start: []string{"/usr/bin/keylime_" + name}, User: "keylime",
		Log: "/var/log/keylime/" + name + ".log", PIDFile: "/run/omen-agent/" + name + ".pid", Probe: probe,
	}
}

// AuthCertificates returns the only certificate of the host auth, which is for the Keylime agent.
func AuthCertificates() []Certificate {
	return []Certificate{AgentCertificate(AuthIP)}
}

// AgentCertificate returns the certificate for the Keylime agent on the host with the given
// address. It sets agent_version, because the host runs the fake Keylime agent. The fake starts as
// root and switches to its run_as user by itself.
func AgentCertificate(address string) Certificate {
	return Certificate{
		Name: "agent", Profile: "keylime-agent", CommonName: "agent.keylime." + Domain,
		DNS: []string{"localhost"}, IP: []string{address, "127.0.0.1"}, AgentVersion: "0.2.9",
		Service: &Service{
			Start: []string{agentLauncher}, User: "root", Log: KeylimeAgentLog,
			PIDFile: agentPIDFile, Probe: address + ":9002",
		},
	}
}

// WriteAgentConfig writes the result of [Host.AgentTOML] to the host's agent.toml.
func (h *Host) WriteAgentConfig(certificates []Certificate) error {
	return h.WriteFile(AgentConfig, []byte(h.AgentTOML(certificates)), 0o644)
}

// AgentTOML returns a complete agent.toml for the host with the given certificates.
func (h *Host) AgentTOML(certificates []Certificate) string {
	var out strings.Builder
	fmt.Fprintf(&out, `[openbao]
addresses = [%q]
ca_file   = %q
auth_path = "auth/tpm"
role      = %q

[tpm]
device    = %q
event_log = "none"

[pki]
path   = "pki_int"
anchor = %q

[keylime]
client_ca = %q
`, BaoAddress, BaoCAFile, AgentRole, h.TPMDevice(), AnchorFile, ClientCAAnchorFile)
	for _, c := range certificates {
		c.write(&out)
	}
	return out.String()
}

func (c Certificate) write(out *strings.Builder) {
	out.WriteString("\n[[certificate]]\n")
	writeString(out, "name", c.Name)
	writeString(out, "profile", c.Profile)
	writeString(out, "common_name", c.CommonName)
	writeList(out, "dns", c.DNS)
	writeList(out, "ip", c.IP)
	writeString(out, "path", c.Path)
	writeString(out, "anchor", c.Anchor)
	writeString(out, "key", c.keyMode())
	writeString(out, "ttl", "24h")
	writeList(out, "agents", c.Agents)
	writeString(out, "agent_version", c.AgentVersion)
	if c.Service != nil {
		c.Service.write(out)
	}
}

func (s *Service) write(out *strings.Builder) {
	out.WriteString("[certificate.service]\n")
	writeList(out, "start", s.Start)
	writeString(out, "user", s.User)
	writeString(out, "log", s.Log)
	writeString(out, "pid_file", s.PIDFile)
	writeString(out, "probe", s.Probe)
}

// WriteLocalConfig writes an agent.toml for a host that has not joined a fleet yet. The file
// contains only the settings that the test network requires: the software TPM, and the commands
// that start the services without systemd.
func (h *Host) WriteLocalConfig(certificates []Certificate) error {
	var out strings.Builder
	fmt.Fprintf(&out, "[tpm]\ndevice = %q\n", h.TPMDevice())
	for _, c := range certificates {
		if c.Service != nil {
			fmt.Fprintf(&out, "\n[[certificate]]\nprofile = %q\n", c.Profile)
			writeString(&out, "agent_version", c.AgentVersion)
			c.Service.write(&out)
		}
	}
	return h.WriteFile(AgentConfig, []byte(out.String()), 0o644)
}

func (c Certificate) keyMode() string {
	if c.Key == "" {
		return "sealed"
	}
	return c.Key
}

func writeString(out *strings.Builder, key, value string) {
	if value != "" {
		fmt.Fprintf(out, "%s = %q\n", key, value)
	}
}

func writeList(out *strings.Builder, key string, values []string) {
	if len(values) > 0 {
		fmt.Fprintf(out, "%s = %s\n", key, renderValue("", values))
	}
}
