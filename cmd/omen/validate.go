// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"

	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/util/termsafe"
)

type validateCommand struct {
	File string `short:"f" default:"fleet.toml" placeholder:"FILE" help:"Fleet file to read."`
}

// Help returns the long description for "omen validate --help".
func (*validateCommand) Help() string {
	return `Checks the syntax, the keys and their values, and that no two hosts conflict. The exit code is 2 if the file
is invalid. Only "omen plan" finds what depends on OpenBao, such as a name that the CA cannot sign.`
}

// validateOutput is the JSON output of "omen validate".
type validateOutput struct {
	File  string `json:"file"`
	Hosts int    `json:"hosts"`
}

// Run parses the fleet file.
func (c *validateCommand) Run(s *session) error {
	file, err := s.readFleet(c.File)
	if err != nil {
		return err
	}
	printEach(s.stderr, "warning: %s\n", planner.ProfileWarnings(file))
	return showResult(s, validateOutput{c.File, len(file.Hosts)}, func(w io.Writer, o validateOutput) {
		termsafe.Fprintf(w, "%s: ok, %s\n", o.File, termsafe.Count(o.Hosts, "host"))
	})
}
