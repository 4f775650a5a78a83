// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

type joinCommandCommand struct {
	Word []string `arg:"" name:"profile" help:"Profiles of the services on the host, such as nginx. You can also pass trust, secret:NAME, quarantine, keylime-push-agent or keylime:KEY=VALUE. Prefix one of these with no- to turn it off."`
}

// Help returns the long description for "omen join-command --help".
func (*joinCommandCommand) Help() string {
	return `Run the printed command as root on the host, or put it into cloud-init or Ansible. It contains no secret,
and is the same for all hosts with these profiles. The host then shows a code, which you enter in "omen
approve HOST". To list the profiles, run "omen-agent profiles" on a host.

trust adds the fleet's root CA to the system trust store. Running programs, browsers, Node.js from
nodejs.org and Python's certifi do not see it there. Java and Erlang ignore the root's domain limit, and Mbed TLS
cannot load a root that has one.

keylime-push-agent is for Keylime's push model agent. The keylime:KEY=VALUE arguments correspond to attest
and agent_version in fleet.toml. For a host with those settings, "omen plan" prints the whole command.`
}

// Run prints the join command. It writes nothing else to standard output.
func (c *joinCommandCommand) Run(s *session, bao *openbao.Client) error {
	command := termsafe.Command(admin.JoinCommand(bao, c.Word)...)
	return showResultOrError(s, bao, map[string]string{"line": command}, func(w io.Writer, _ map[string]string) { termsafe.Fprintf(w, "%s\n", command) })
}
