// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/pluginbinary"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

type initCommand struct {
	Address   []string     `placeholder:"URL" help:"Address at which hosts reach OpenBao, such as https://bao.example.test:8200. Can be repeated. Default: the addresses that its nodes report."`
	PKI       string       `name:"pki" placeholder:"MOUNT" help:"PKI mount that issues the hosts' certificates. It is created if it does not exist. Default: a new mount named pki_int."`
	PKIRoot   pemFiles     `name:"pki-root" placeholder:"FILE" help:"PEM file with the root CA of that mount. Needed if OpenBao does not have the root, or if you replaced it manually. Can be repeated."`
	CAName    string       `name:"ca-name" default:"Omen" placeholder:"NAME" help:"Prefix for the names of new CAs."`
	Domain    []domainFlag `placeholder:"NAME" help:"Limit a new root CA to this DNS domain and its subdomains. Can be repeated."`
	Keylime   bool         `help:"Create a separate CA for Keylime's client certificates. This is the default if /etc/keylime exists on this machine."`
	Virtual   pemFiles     `name:"virtual-roots" placeholder:"FILE" help:"PEM file with the CAs that certify the TPMs of your virtual machines. Can be repeated."`
	Listener  pemFiles     `name:"listener-ca" placeholder:"FILE" help:"PEM file with CAs that hosts should trust for OpenBao's listener, in addition to the CA in use. Use it to publish the next CA in advance, and to withdraw the old CA afterwards. Can be repeated."`
	AuthPath  string       `default:"auth/tpm" placeholder:"auth/NAME" help:"Mount path of the auth method."`
	Plugin    string       `type:"existingfile" placeholder:"FILE" help:"Path of the plugin binary. Needed if this machine is not an OpenBao node."`
	Installed bool         `name:"plugin-installed" help:"Confirm that the plugin is installed on every node. Needed if omen cannot reach each node."`
	Commands  bool         `help:"Print the changes as bao commands, without making them."`
	Policies  bool         `help:"Print bao commands that create policies for operators, on-call staff and \"omen status\". Change nothing."`
	Yes       bool         `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen init --help".
func (*initCommand) Help() string {
	return `Registers the plugin, enables the TPM auth method and creates the CAs and the staff policies in a running
OpenBao. It shows what is missing, and asks for confirmation once. Existing settings are kept.
If it is interrupted, run it again to continue. It exits with 10 if hosts cannot get certificates from the CA
that the fleet already uses.

omen connects to OpenBao as bao does, with BAO_ADDR, BAO_CACERT, and either BAO_TOKEN or the token from "bao
login".

Virtual machines need --virtual-roots. libvirt and Proxmox use swtpm: put swtpm-localca-rootca-cert.pem and
issuercert.pem from /var/lib/swtpm-localca on each hypervisor into one file. In a cloud, ask the provider
for the CAs of its endorsement key certificates.

` + domainHelp
}

// Run configures OpenBao so that hosts can log in and request certificates.
func (c *initCommand) Run(s *session) error {
	err := c.run(s)
	if openbao.IsTokenDenied(err) { // naming only the refused path would take one run for each missing permission
		return errhint.Errorf(`"omen init" needs the root token, or a token of the root namespace whose policy allows every path, such as bao-admin. `+
			`A namespace's administrator cannot run it. `+
			`See "Permissions for the setup" in /usr/share/doc/omen/docs/install.md. If you use such a token, `+openbao.ExpiredTokenHint(), "%w", err)
	}
	return err
}

func (c *initCommand) run(s *session) error {
	bao := s.connect(defaultFleetFile)
	bao.AuthPath = c.AuthPath
	if c.Policies {
		return s.printCommands(setup.Policies(bao))
	}
	options, err := c.options(s.stderr)
	if err != nil {
		return err
	}
	plan, server := setup.Init(bao, options)
	if err := plan.Err(); err != nil {
		return err
	}
	if c.Commands || len(plan.Steps) == 0 {
		printEach(s.stderr, "note: %s\n", plan.Notes)
	}
	if c.Commands {
		printEach(s.stderr, "WARNING: %s\n", slices.Concat(plan.Warnings, plan.Problems))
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
		if err := c.confirmAndExecute(s, followUpPlan); err != nil {
			return err
		}
		stepsDone += followUpPlan.Done
	}
	f := bao.Fleet()
	output := initOutput{Version: server.Version, Addresses: f.Addresses, PKI: f.PKI.Path, JoinDocument: f.Digest, Steps: stepsDone, Seal: server.Seal}
	output.Problems = plan.Problems
	output.remote = !slices.ContainsFunc(server.Nodes, (*openbao.Node).IsLocal)
	if len(bao.Child().Hosts()) == 0 { // a failed read only adds the sample
		output.sample = sampleFleetFile(f.Document)
	}
	if err := showResultOrError(s, bao, output, printInitResult); err != nil {
		return err
	}
	return errorIfDifferent(len(output.Problems) > 0)
}

// options converts the flags to the options of the setup.
func (c *initCommand) options(warnings io.Writer) (setup.InitOptions, error) {
	_, statErr := os.Stat("/etc/keylime")
	hasKeylime := statErr == nil
	options := setup.InitOptions{
		AuthPath: c.AuthPath, Addresses: c.Address, PluginPath: c.Plugin, PluginInstalled: c.Installed, PKI: c.PKI,
		CAName: c.CAName, Domains: domainNames(c.Domain), Keylime: c.Keylime || hasKeylime, PackageDir: pluginbinary.PackageDir,
	}
	var err error
	if options.PKIRoot, err = c.PKIRoot.join("--pki-root", warnings); err != nil {
		return options, err
	}
	if options.VirtualRoots, err = c.Virtual.join("--virtual-roots", warnings); err != nil {
		return options, err
	}
	options.ListenerCAs, err = c.Listener.join("--listener-ca", warnings)
	return options, err
}

// confirmAndExecute prints the steps and notes of a plan, and executes it if the operator confirms.
func (c *initCommand) confirmAndExecute(s *session, plan *plan.Plan) error {
	termsafe.Fprintf(s.stderr, "Planned changes:\n")
	printEach(s.stderr, "  %s\n", stepDescriptions(plan))
	printEach(s.stderr, "note: %s\n", plan.Notes)
	printEach(s.stderr, "WARNING: %s\n", plan.Warnings)
	if err := s.confirm(c.Yes, "Continue?"); err != nil {
		return err
	}
	if err := plan.Execute(); err != nil {
		return fmt.Errorf("%s: %w (%d of %d steps are done, and were not undone)", plan.Steps[plan.Done].Description, err, plan.Done, len(plan.Steps))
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
	Problems     []string `json:"problems,omitempty"` // why the fleet's CAs are unusable

	remote bool     // this machine is not a node, so it cannot tell whether auto-unseal is set up
	sample []string // lines of a first fleet file; empty if the fleet has hosts
}

func printInitResult(w io.Writer, output initOutput) {
	if len(output.Problems) > 0 {
		printEach(w, "OpenBao is not ready: %s.\n", output.Problems)
		termsafe.Fprintf(w, "hint: %s\n", termsafe.Text(openbao.UnusableCAHint))
		return
	}
	termsafe.Fprintf(w, "OpenBao is ready: hosts reach it at %s, and %s signs their certificates.\n", strings.Join(output.Addresses, ", "), output.PKI)
	if hasAutoUnseal, _ := (autounseal.Machine{}).IsSetUp(); output.Seal == autounseal.Shamir && !hasAutoUnseal && !output.remote {
		termsafe.Fprintf(w, "After a restart, no host can renew until you unseal OpenBao. To unseal it automatically, run: omen auto-unseal\n")
	}
	if len(output.sample) > 0 {
		termsafe.Fprintf(w, "Next, list your hosts in fleet.toml, and run \"omen plan\". For example:\n\n")
		printEach(w, "%s\n", output.sample)
	}
}

// sampleFleetFile returns the lines of a first fleet file, with names that the fleet's root permits.
func sampleFleetFile(document joindoc.Document) []string {
	if len(document.Addresses) == 0 {
		return nil
	}
	domain := "example.test"
	for _, root := range document.PKI.Roots() {
		if len(root.PermittedDNSDomains) > 0 {
			domain = strings.TrimPrefix(root.PermittedDNSDomains[0], ".")
		}
	}
	lines := []string{fmt.Sprintf("server = %q", document.Addresses[0])}
	if document.Namespace != "" {
		lines = append(lines, fmt.Sprintf("namespace = %q", document.Namespace))
	}
	if document.KeylimeClients == nil {
		return append(lines, "", "[host.web3]", fmt.Sprintf("nginx = [%q]", "web3."+domain))
	}
	lines = append(lines, "", "[host.keylime]")
	for _, profile := range []string{"verifier", "registrar", "tenant"} {
		lines = append(lines, fmt.Sprintf("%s = [%q]", profile, "keylime."+domain))
	}
	return append(lines, "", "[host.node1]", fmt.Sprintf("agent = [%q]", "node1."+domain), "attest = true")
}
