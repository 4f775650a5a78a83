// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/inventory"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

type importCommand struct {
	List    string   `arg:"" optional:"" placeholder:"LIST" help:"List of machines: CSV with column names in the first line, or JSON. - reads standard input. Default: the hosts in OpenBao."`
	File    string   `short:"f" default:"fleet.toml" placeholder:"FILE" help:"The fleet file to create. An existing one is not overwritten. - prints it."`
	Program string   `placeholder:"WORD" help:"Program of hosts for which the list names none that omen knows, such as nginx."`
	Domain  string   `placeholder:"DOMAIN" help:"Domain to add to names without a dot, such as example.test."`
	Server  []string `placeholder:"URL" help:"Address at which hosts reach OpenBao. Default: as reported by OpenBao."`
}

// Help returns the long description for "omen import --help".
func (*importCommand) Help() string {
	return `It changes nothing in OpenBao. The list needs a column host, and may have address, names (for the certificate),
program and tpm. Column names of Ansible, NetBox and common spreadsheets are understood, and a column nginx contains the
names for nginx. Missing values are marked with a comment in the file, and hosts with errors are left out.
In both cases the exit code is 10. Run omen plan before omen apply.`
}

// Run generates a fleet file from a host list or from OpenBao.
func (c *importCommand) Run(s *session) error {
	inv, err := c.loadInventory(s)
	if err != nil {
		return err
	}
	if len(c.Server) > 0 {
		inv.Servers = c.Server
	}
	text := inv.FleetFile()
	if err := c.writeFleetFile(s, text); err != nil {
		return err
	}
	if c.File == "-" {
		s.stdout = s.stderr
	}
	output := importOutput{File: c.File, Hosts: len(inv.Hosts), Unfinished: inv.IncompleteHosts(), Warnings: append([]string{}, inv.Warnings...)}
	if err := showResult(s, output, printImportResult); err != nil {
		return err
	}
	if _, err := fleet.Parse(c.File, []byte(text)); err != nil {
		return err
	}
	return errorIfDifferent(len(output.Unfinished)+inv.Skipped > 0)
}

// loadInventory imports the host list if one was given, and the hosts in OpenBao otherwise.
func (c *importCommand) loadInventory(s *session) (*inventory.Inventory, error) {
	if c.Program != "" && !program.IsBuiltIn(c.Program) {
		return nil, fmt.Errorf("%w: --program is one of %s", errUsage, strings.Join(program.BuiltInNames(), ", "))
	}
	defaults := inventory.Defaults{Program: c.Program, Domain: c.Domain}
	if c.List == "" {
		bao := openbao.Open(s.ctx)
		return inventory.FromOpenBao(bao, defaults), bao.Err()
	}
	text, err := c.readList(s)
	if err != nil {
		return nil, err
	}
	inv, err := inventory.FromList(c.List, text, defaults)
	if err != nil || len(c.Server) > 0 {
		return inv, err
	}
	bao := openbao.Open(s.ctx)
	inv.Servers = inventory.ServerAddresses(bao)
	if bao.Err() != nil {
		return nil, errhint.Errorf("name the address at which hosts reach OpenBao: --server https://HOST:PORT", "%w", bao.Err())
	}
	return inv, nil
}

func (c *importCommand) readList(s *session) ([]byte, error) {
	input := s.stdin
	if c.List != "-" {
		file, err := os.Open(c.List)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errUsage, err)
		}
		defer func() { _ = file.Close() }()
		input = file
	}
	return io.ReadAll(io.LimitReader(input, inventory.MaxSize+1))
}

// writeFleetFile writes text to a new file, or to standard output for "-". It never overwrites an
// existing file.
func (c *importCommand) writeFleetFile(s *session, text string) error {
	if c.File == "-" {
		_, err := io.WriteString(s.stdout, text)
		return err
	}
	file, err := os.OpenFile(c.File, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	if errors.Is(err, fs.ErrExist) {
		return errhint.Errorf("write to another file and copy what you need: omen import -f FILE", "%s already exists", c.File)
	}
	if err != nil {
		return err
	}
	_, err = file.WriteString(text)
	return errors.Join(err, file.Close())
}

// importOutput is the JSON output of "omen import".
type importOutput struct {
	File       string   `json:"file"`
	Hosts      int      `json:"hosts"`
	Unfinished []string `json:"unfinished"`
	Warnings   []string `json:"remarks"`
}

func printImportResult(w io.Writer, output importOutput) {
	printEach(w, "note: %s\n", output.Warnings)
	if output.File != "-" {
		termsafe.Fprintf(w, "hosts in %s: %d\n", output.File, output.Hosts)
	}
	if len(output.Unfinished) > 0 {
		termsafe.Fprintf(w, "incomplete, see the lines with PROGRAM or NAME: %s\n", strings.Join(output.Unfinished, ", "))
		return
	}
	termsafe.Fprintf(w, "next: omen plan\n")
}
