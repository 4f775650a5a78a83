// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"strings"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/util/termsafe"
)

type secretsCommand struct{}

// Run fetches the secrets and prints the status of each, even if the fetch failed.
func (*secretsCommand) Run(inv *invocation, a *agent.Agent) error {
	statuses, fetchErr := a.FetchSecrets(inv.ctx)
	printErr := printResult(inv, append([]secrets.Status{}, statuses...), func(w io.Writer, statuses []secrets.Status) {
		if len(statuses) == 0 {
			termsafe.Fprintf(w, "%s has no [[secret]] table\n", inv.cli.Config)
		}
		for _, s := range statuses {
			termsafe.Fprintf(w, "%s\t%s\n", s.Name, formatSecret(s))
		}
	})
	if fetchErr != nil {
		return fetchErr
	}
	return printErr
}

// formatSecret lists the files of a secret, or explains why there are none.
func formatSecret(s secrets.Status) string {
	files := s.Dir + ": " + strings.Join(s.Keys, ", ")
	switch {
	case len(s.Keys) == 0 && s.Failure != nil:
		return "FAILED; no files"
	case len(s.Keys) == 0:
		return s.AbsenceReason()
	case len(s.Failures()) > 0:
		return "FAILED; " + files
	case s.Observed.IsFault() || s.Observed == observed.Stopped:
		return files + " (" + s.Observed.Label() + ")"
	case s.KeptFor > 0:
		return files + " (not updated while this host is restricted)"
	}
	return files
}

// printSecrets prints the secrets for "omen-agent status". It omits failure messages, which already
// appear as alarms.
func printSecrets(writer columnWriter, statuses []secrets.Status) {
	for _, s := range statuses {
		writer.writeRow("secret", s.Name+": "+formatSecret(s))
		if s.Path != "" {
			writer.writeRow("", s.Path+", fetched "+formatTime(s.Read))
		}
		if s.Missing != "" && !s.Refused {
			writer.writeRow("hint", "ask an operator to write the secret to OpenBao, and to list it under secrets in fleet.toml. If it is not needed, remove it from fleet.toml and agent.toml")
		}
		for _, f := range s.Failures() {
			if f.Hint != "" {
				writer.writeRow("hint", f.Hint)
			}
		}
	}
}
