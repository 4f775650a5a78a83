// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// usualFile is the default fleet file.
const usualFile = "fleet.toml"

// fleetFlags say which fleet file holds, and how far.
type fleetFlags struct {
	File  string `short:"f" default:"fleet.toml" placeholder:"FILE" help:"The fleet file."`
	Prune bool   `help:"Also remove names and programs that are no longer in the file. Hosts are never removed."`
	NoSSH bool   `name:"no-ssh" help:"Skip hosts whose TPM ID is not in the file, instead of reading it by ssh."`

	TrustRoot []joindoc.Fingerprint `placeholder:"SHA256" help:"After a restore of an older snapshot, make every host trust this retired root again. Do not use it if the root's key was stolen."`
}

// readFleet reads no more of a file than one can have.
func readFleet(path string) (*fleet.Fleet, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, errhint.Errorf("omen import writes a fleet file to begin with, man omen has an example, and --file names another", "%w: %w", errUsage, err)
	}
	defer func() { _ = file.Close() }()
	text, err := io.ReadAll(io.LimitReader(file, fleet.MaxSize+1))
	if err != nil {
		return nil, err
	}
	return fleet.Parse(path, text)
}

// readOptionalFleet reads the fleet file at path. If path is empty, it reads the default file, and
// returns nil if that does not exist.
func readOptionalFleet(path string) (*fleet.Fleet, error) {
	file, err := readFleet(cmp.Or(path, usualFile))
	if path == "" && errors.Is(err, os.ErrNotExist) {
		return nil, nil //nolint:nilnil // the file is optional
	}
	return file, err
}

type planCommand struct {
	fleetFlags `embed:""`
	Commands   bool `help:"Print the changes as bao commands."`
}

// Help is the longer text of omen plan --help.
func (*planCommand) Help() string {
	return `It compares the file with OpenBao, and with what hosts report. It changes nothing. Exit code 0: they match. 10: OpenBao
or a host has other programs, names, addresses or CAs. A line with ! is what a host lacks; one that has not joined, does
not serve, or has never reported does not change the exit code.`
}

// Run says what would change.
func (c *planCommand) Run(j *job) error {
	file, err := readFleet(c.File)
	if err != nil {
		return err
	}
	bao := openbao.Open(j.ctx)
	p, diff := admin.Apply(bao, admin.Rollout{Fleet: file, Options: c.options(), Shell: new(remote.Operator)})
	noteDownloads(file, diff)
	if c.Commands {
		err = j.printCommands(p)
	} else {
		err = report(j, bao, diff, planText)
	}
	if err != nil {
		return err
	}
	return differs(diff.Differs())
}

func (f *fleetFlags) options() fleet.Options {
	return fleet.Options{Prune: f.Prune, NoSSH: f.NoSSH, IsHere: remote.IsHere, TrustRoots: joindoc.Digests(f.TrustRoot)}
}

func planText(w io.Writer, p *fleet.Diff) {
	for _, d := range p.Hosts {
		termsafe.Fprintf(w, "%s %s\t%s\n", d.Sign(), d.Host, d)
	}
	printEach(w, "note: %s\n", p.Remarks)
	if len(p.Rules) > 0 {
		termsafe.Fprintf(w, "note: omen apply adds the rules for reports to the policy of %s\n", some(slices.Sorted(maps.Keys(p.Rules))))
	}
	if len(p.Markers) > 0 {
		termsafe.Fprintf(w, "note: applying this plan makes a ttl above 24h take effect for %s\n", some(slices.Sorted(maps.Keys(p.Markers))))
	}
	if !p.Differs() {
		termsafe.Fprintf(w, "nothing to do: OpenBao matches the fleet file\n")
	}
	changing := map[string]bool{} // their line says what they lack
	for _, d := range p.Hosts {
		changing[d.Host] = d.New || len(d.Gains)+len(d.Losses) > 0
	}
	gapsText(w, slices.DeleteFunc(slices.Clone(p.Gaps), func(g *fleet.Gap) bool { return changing[g.Host] }), p.Unknown)
}

// gapsText names each gap once, with all hosts that have it.
func gapsText(w io.Writer, gaps []*fleet.Gap, unknown []string) {
	hosts := map[[2]string][]string{}
	for _, g := range gaps {
		hosts[[2]string{g.Problem, g.Remedy}] = append(hosts[[2]string{g.Problem, g.Remedy}], g.Host)
	}
	for _, g := range gaps {
		if all := hosts[[2]string{g.Problem, g.Remedy}]; all[0] == g.Host {
			termsafe.Fprintf(w, "! %s  %s: %s\n", strings.Join(all, ", "), g.Problem, termsafe.Lines(g.Remedy, "    "))
		}
	}
	if len(unknown) > 0 {
		termsafe.Fprintf(w, "unknown what is served, since there is no report from %s\n", some(unknown))
	}
}

// some lists the first names, and counts the others.
func some(names []string) string {
	const most = 10
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}
