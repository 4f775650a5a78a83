// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

type joinLineCommand struct {
	Word []string `arg:"" help:"Programs on the host, such as nginx; omen-agent programs lists them there. Other words: trust, secret:NAME, quarantine, keylime-push-agent, keylime:KEY=VALUE; with no- before it, such a word is taken back."`
}

// Help returns the long description for "omen join-line --help".
func (*joinLineCommand) Help() string {
	return `Run the printed command on the host as root, or put it into cloud-init or Ansible. It contains no secret, and is the
same for all hosts with these programs. The host shows a code, which you enter in omen approve HOST.

trust adds the fleet's root to the system trust store. Running programs, browsers, Node.js and Python's certifi do
not see it there. Java and Erlang ignore the root's domain limit, and Mbed TLS cannot load a root that has one.

keylime-push-agent is for Keylime's push model agent. The keylime:KEY=VALUE settings come from attest and
agent_version in fleet.toml: omen plan prints the whole command for such a host.`
}

// Run prints the join command. It writes nothing else to standard output.
func (c *joinLineCommand) Run(s *session, bao *openbao.Client) error {
	command := termsafe.Command(admin.JoinCommand(bao, c.Word)...)
	return showResultOrError(s, bao, map[string]string{"line": command}, func(w io.Writer, _ map[string]string) { termsafe.Fprintf(w, "%s\n", command) })
}
