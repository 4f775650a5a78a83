// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"io"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/clidoc"
	"funlab.casa/omen/internal/util/termsafe"
)

// cli defines the commands and flags. kong derives their names from the field names.
type cli struct {
	Output string `help:"Output format: text or json." enum:"text,json" default:"text"`

	Init     initCommand     `cmd:"" help:"Set up a running OpenBao for hosts."`
	Import   importCommand   `cmd:"" help:"Create a fleet file from the hosts in OpenBao, or from a list of machines."`
	Plan     planCommand     `cmd:"" help:"Show what omen apply would change."`
	Apply    applyCommand    `cmd:"" help:"Apply the fleet file to OpenBao, and to hosts by ssh."`
	JoinLine joinLineCommand `cmd:"" help:"Print the command by which a host with these programs joins."`
	Pending  pendingCommand  `cmd:"" help:"List machines that wait for approval."`
	Approve  approveCommand  `cmd:"" help:"Approve a machine by the code that it shows."`
	Deny     denyCommand     `cmd:"" help:"Deny a machine by the code that it shows, and ban its TPM."`

	Status     statusCommand     `cmd:"" help:"Check that the next renewal of every host will succeed."`
	Hosts      hostsCommand      `cmd:"" help:"List hosts with state, last login, agent, boot verdict and the certificates that they serve."`
	Host       hostCommand       `cmd:"" help:"Show one host: TPM, names, last login, changes at its last boot, and what to do next."`
	Quarantine quarantineCommand `cmd:"" help:"Refuse logins of a host, and with --revoke also revoke its certificates."`
	Enable     enableCommand     `cmd:"" help:"Allow a quarantined or disabled host again."`
	Replace    replaceCommand    `cmd:"" help:"Assign a new TPM to a host."`
	Remove     removeCommand     `cmd:"" help:"Remove a host from OpenBao, and ban its TPM."`
	Release    releaseCommand    `cmd:"" help:"Lift the ban of a TPM, or list banned TPMs."`
	Audit      auditCommand      `cmd:"" help:"Check OpenBao for risky permissions, and for problems that will stop renewals."`
	Baseline   baselineCommand   `cmd:"" help:"Manage which boot states are accepted."`

	CA         caCommand         `cmd:"" name:"ca" help:"Show the CAs and who trusts them, or replace them."`
	AutoUnseal autoUnsealCommand `cmd:"" help:"Have the TPM of this machine keep the key shares, and unseal OpenBao whenever it starts."`

	Schema  schemaCommand  `cmd:"" help:"Print the JSON schema of fleet.toml, for editors."`
	Version versionCommand `cmd:"" help:"Show the version."`

	Manual     clidoc.ManPageCommand    `cmd:"" hidden:"" help:"Print the manual page."`
	Completion clidoc.CompletionCommand `cmd:"" hidden:"" help:"Print the completion for a shell."`
}

// session holds the context, the parsed flags and the standard streams. kong passes it to each
// command's Run method.
type session struct {
	ctx            context.Context
	cli            *cli
	stdin          io.Reader
	stdout, stderr io.Writer
}

// showResult prints value as JSON if --output is json, and with printText otherwise.
func showResult[T any](s *session, value T, printText func(io.Writer, T)) error {
	return termsafe.PrintJSONOrTable(s.stdout, s.cli.Output == "json", value, printText)
}

// showResultOrError calls showResult, unless a request to OpenBao has failed. In that case it
// returns the request's error.
func showResultOrError[T any](s *session, bao *openbao.Client, value T, printText func(io.Writer, T)) error {
	if err := bao.Err(); err != nil {
		return err
	}
	return showResult(s, value, printText)
}

// printEach prints each item with the same format string.
func printEach(w io.Writer, format string, items []string) {
	for _, item := range items {
		termsafe.Fprintf(w, format, item)
	}
}

type versionCommand struct{}

// Run prints the version.
func (*versionCommand) Run(s *session) error {
	return showResult(s, map[string]string{"version": version}, func(w io.Writer, _ map[string]string) {
		termsafe.Fprintf(w, "omen %s\n", version)
	})
}
