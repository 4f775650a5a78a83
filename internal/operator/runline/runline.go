// SPDX-License-Identifier: Apache-2.0

// Package runline lists the commands that a finding may print after "Run:", and store as "command" in JSON.
//
// Operators and scripts run that line without reading the text above it. A command belongs here only if it
// reads, renews, fetches secrets or reports, or is "omen approve", "omen apply" or "omen init" without an
// option that overrides a safeguard. Any other command goes into the hint, after its condition.
package runline

import "funlab.casa/omen/internal/util/termsafe"

// A Command is a line from this list. Other packages can create only the zero value, which is no command.
type Command struct{ line string }

// String returns the command for a POSIX shell.
func (c Command) String() string { return c.line }

func command(fixed string, args ...string) Command {
	if len(args) == 0 {
		return Command{fixed}
	}
	return Command{fixed + " " + termsafe.Command(args...)}
}

// Apply applies the fleet file to the given hosts, or to all hosts.
func Apply(hosts ...string) Command { return command("omen apply", hosts...) }

// Approve approves a waiting host, and needs the code that the machine shows.
func Approve(host string) Command { return command("omen approve", host) }

// Init repairs the setup of OpenBao. It is harmless only while it would keep the fleet's roots.
func Init() Command { return command("omen init") }

// InitAndApply is [Init], followed by [Apply].
func InitAndApply() Command { return command("omen init && omen apply") }

// Renew makes hosts renew over SSH.
func Renew(hosts ...string) Command { return command("omen renew", hosts...) }

// AgentRenew renews the certificates on a host.
func AgentRenew() Command { return command("omen-agent renew") }

// AgentSecrets fetches the secrets on a host.
func AgentSecrets() Command { return command("omen-agent secrets") }

// AgentReport sends the report of a host.
func AgentReport() Command { return command("omen-agent report") }

// AgentStatus shows the status on a host.
func AgentStatus() Command { return command("omen-agent status") }

// AgentDoctor runs the checks on a host.
func AgentDoctor() Command { return command("omen-agent doctor") }

// AgentLoginKey prints the public login key on a host.
func AgentLoginKey() Command { return command("omen-agent identity --login-key") }

// ShowHost shows what OpenBao stores about a host.
func ShowHost(host string) Command { return command("omen host", host) }

// ShowHosts lists the hosts.
func ShowHosts() Command { return command("omen hosts") }

// ShowCAs shows the fleet's CAs.
func ShowCAs() Command { return command("omen ca") }

// ShowPolicies prints the staff policies.
func ShowPolicies() Command { return command("omen init --policies") }

// ShowMounts lists the secrets engines.
func ShowMounts() Command { return command("bao secrets list") }

// ShowIssuers lists the issuers of a PKI mount.
func ShowIssuers(mount string) Command { return command("bao list -detailed", mount+"/issuers") }

// Read shows an object in OpenBao.
func Read(path string) Command { return command("bao read -format=json", path) }

// CheckPolicy lists the files of a host that a runtime policy lacks.
func CheckPolicy(policy, host string) Command {
	return command("omen runtime-policy check", policy, host)
}

// ShowViolations shows the verifier's messages about unknown files, changed files, PCR values and boot policies.
func ShowViolations() Command {
	return command("journalctl --unit keylime_verifier --grep", "not found in allowlist|Hashes for file|match expected value|Boot attestation failed")
}
