// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"
	"strings"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/util/termsafe"
)

type secretsCommand struct{}

// Run fetches the secrets, and prints how each stands, also after an error.
func (*secretsCommand) Run(j *job, a *agent.Agent) error {
	all, failed := a.FetchSecrets(j.ctx)
	showErr := show(j, append([]secrets.Status{}, all...), func(w io.Writer, all []secrets.Status) {
		if len(all) == 0 {
			termsafe.Fprintf(w, "%s has no [[secret]]\n", j.cli.Config)
		}
		for _, s := range all {
			termsafe.Fprintf(w, "%s\t%s\n", s.Name, secretText(s))
		}
	})
	return cmp.Or(failed, showErr)
}

// secretText names the files of a secret, or says why there are none.
func secretText(s secrets.Status) string {
	files := s.Folder + ": " + strings.Join(s.Keys, ", ")
	switch {
	case len(s.Keys) == 0 && s.Failure != nil:
		return "FAILED; no files"
	case len(s.Keys) == 0:
		return s.Absence()
	case len(s.Failures()) > 0:
		return "FAILED; " + files
	}
	return files
}

// secretsText prints the secrets for status. Their failures are among the alarms.
func secretsText(p page, all []secrets.Status) {
	for _, s := range all {
		p.row("secret", s.Name+": "+secretText(s))
		if s.Path != "" {
			p.row("", s.Path+", read "+when(s.Read))
		}
		if s.Missing != "" && !s.Refused {
			p.row("remedy", "an operator must write its value, and list it under secrets in fleet.toml. If it is not needed, remove it from fleet.toml and agent.toml")
		}
		for _, f := range s.Failures() {
			if f.Remedy != "" {
				p.row("remedy", f.Remedy)
			}
		}
	}
}
