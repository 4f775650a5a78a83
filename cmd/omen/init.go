// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"os"
	"strings"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

type initCommand struct {
	Address   []string     `placeholder:"URL" help:"Address at which hosts reach OpenBao, such as https://bao.example.test:8200. Can be repeated. Default: as reported by its nodes."`
	PKI       string       `name:"pki" placeholder:"MOUNT" help:"PKI mount that issues certificates for hosts. It is created if it does not exist. Default: a new pki_int."`
	PKIRoot   pemFile      `name:"pki-root" placeholder:"FILE" help:"PEM file with the root of that mount. Needed if OpenBao does not have it, or if you replaced a root by hand."`
	CAName    string       `name:"ca-name" default:"Omen" placeholder:"NAME" help:"Prefix for the names of new CAs."`
	Domain    []domainFlag `placeholder:"NAME" help:"Limit a new root to the DNS names in this domain. Not all clients support or enforce that; see above. Can be repeated."`
	Keylime   bool         `help:"Create a CA for Keylime's clients. Default if this machine has Keylime."`
	Virtual   pemFile      `name:"virtual-roots" placeholder:"FILE" help:"PEM file with the root certificates for TPMs of virtual machines."`
	Listener  pemFile      `name:"listener-ca" placeholder:"FILE" help:"PEM file with the CAs that hosts are to trust for OpenBao's listener, besides the CA in use. Use it to publish the next CA in advance, and to withdraw the old CA afterwards."`
	AuthPath  string       `default:"auth/tpm" placeholder:"auth/NAME" help:"Mount path of the auth method."`
	Plugin    string       `type:"existingfile" placeholder:"FILE" help:"Plugin binary, if this machine is not a node of OpenBao."`
	Installed bool         `name:"plugin-installed" help:"The plugin is installed on every node. Needed if omen cannot ask each of them."`
	Commands  bool         `help:"Only print the changes, as bao commands."`
	Policies  bool         `help:"Only print the policies for an operator, a person on call and omen status, as bao commands."`
	Yes       bool         `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen init --help".
func (*initCommand) Help() string {
	return `It checks OpenBao, shows what is missing, and asks for confirmation once. Existing settings are
kept. If it is interrupted, run it again to continue. It connects to OpenBao like bao, with
BAO_ADDR, BAO_CACERT, and BAO_TOKEN or bao login.

Virtual machines need --virtual-roots. With swtpm, as in libvirt and Proxmox, put the files
swtpm-localca-rootca-cert.pem and issuercert.pem from /var/lib/swtpm-localca of each hypervisor
into one file. In a cloud, ask the provider for the CAs of its endorsement key certificates.

` + domainHelp
}

// Run configures OpenBao so that hosts can log in and request certificates.
func (c *initCommand) Run(s *session) error {
	bao := openbao.Connect(s.ctx)
	bao.AuthPath = c.AuthPath
	if c.Policies {
		return s.printCommands(admin.Policies(bao))
	}
	_, statErr := os.Stat("/etc/keylime")
	hasKeylime := statErr == nil
	plan, server := admin.Init(bao, admin.InitOptions{
		AuthPath: c.AuthPath, Addresses: c.Address, PluginPath: c.Plugin, PluginInstalled: c.Installed, VirtualRoots: string(c.Virtual),
		PKI: c.PKI, PKIRoot: string(c.PKIRoot), CAName: c.CAName, Domains: domainNames(c.Domain), Keylime: c.Keylime || hasKeylime,
		ListenerCAs: string(c.Listener),
	})
	if err := plan.Err(); err != nil {
		return err
	}
	printEach(s.stderr, "note: %s\n", plan.Notes)
	if c.Commands {
		return s.printCommands(plan)
	}
	if len(plan.Steps) > 0 {
		termsafe.Fprintf(s.stderr, "OpenBao %s, %s\n", server.Version, server.Nodes)
		if err := c.confirmAndExecute(s, plan); err != nil {
			return err
		}
	}
	stepsDone := plan.Done
	if followUpPlan := plan.FollowUp; followUpPlan != nil {
		termsafe.Fprintf(s.stderr, "The plugin is repaired. The rest of the setup needs changes too.\n")
		printEach(s.stderr, "note: %s\n", followUpPlan.Notes)
		if err := c.confirmAndExecute(s, followUpPlan); err != nil {
			return err
		}
		stepsDone += followUpPlan.Done
	}
	f := bao.Fleet()
	return showResultOrError(s, bao, initOutput{server.Version, f.Addresses, f.PKI.Path, f.Digest, stepsDone, server.Seal}, printInitResult)
}

// confirmAndExecute prints the steps of a plan, and executes them if the operator confirms.
func (c *initCommand) confirmAndExecute(s *session, plan *admin.Plan) error {
	termsafe.Fprintf(s.stderr, "To do:\n")
	printEach(s.stderr, "  %s\n", stepDescriptions(plan))
	if err := s.confirm(c.Yes, "Continue?"); err != nil {
		return err
	}
	if err := plan.Execute(); err != nil {
		return fmt.Errorf("%s: %w (%d of %d steps are done and kept)", plan.Steps[plan.Done].Description, err, plan.Done, len(plan.Steps))
	}
	return nil
}

// initOutput is the JSON output of "omen init".
type initOutput struct {
	Version      string   `json:"openbao"`
	Addresses    []string `json:"addresses"`
	PKI          string   `json:"pki"`
	JoinDocument string   `json:"join_document"`
	Steps        int      `json:"steps_done"`
	Seal         string   `json:"seal"`
}

func printInitResult(w io.Writer, output initOutput) {
	termsafe.Fprintf(w, "OpenBao is ready: hosts reach it at %s, and %s signs their certificates.\n", strings.Join(output.Addresses, ", "), output.PKI)
	termsafe.Fprintf(w, "Next: list the hosts in fleet.toml, then run omen plan. For a host without ssh: omen join-line nginx\n")
	if hasAutoUnseal, _ := (autounseal.Machine{}).HasShares(); output.Seal == autounseal.Shamir && !hasAutoUnseal {
		termsafe.Fprintf(w, "After a power cut OpenBao waits for its key shares, and certificates run out within about 8 hours: omen auto-unseal\n")
	}
}
