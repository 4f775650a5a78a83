// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"

	"funlab.casa/omen/internal/operator/audit"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/util/termsafe"
)

type auditCommand struct {
	File string `short:"f" placeholder:"FILE" help:"Fleet file, which lists the names that hosts are allowed to share. Default: fleet.toml, if it exists."`
}

// Help returns the long description for "omen audit --help".
func (*auditCommand) Help() string {
	return `Finds hosts and users that could get a certificate in another host's name, PKI roles that allow more than
they list, and hosts that share an identity. It also finds CAs that expire soon, roots that another token
could replace, OpenBao nodes without the plugin, and a plugin binary that no longer matches its checksum.
If you are logged in with a root token, it notes whether your token file keeps that token on disk.

It changes nothing, and exits with code 10 if it finds anything. Your token must be allowed to read all
policies, PKI roles and identities.`
}

// Run audits OpenBao's configuration and prints the findings.
func (c *auditCommand) Run(s *session) error {
	file, err := s.readOptionalFleet(c.File)
	if err != nil {
		return err
	}
	bao := s.open(c.File)
	findings := audit.Fleet(bao, cmp.Or(file, new(fleet.Fleet)).IsShared)
	if err := showResultOrError(s, bao, findings, printFindings); err != nil {
		return err
	}
	return errorIfDifferent(len(findings.Findings) > 0)
}

func printFindings(w io.Writer, findings audit.Result) {
	for _, f := range findings.Findings {
		termsafe.Fprintf(w, "%s\n  %s\n", f.Text, f.Hint)
	}
	printEach(w, "note: %s\n", findings.Notes)
	if len(findings.Findings) == 0 {
		termsafe.Fprintf(w, "no problems found\n")
	}
}
