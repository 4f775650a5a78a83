// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/termsafe"
)

type reportCommand struct{}

// Run sends the host's report to OpenBao and prints the reported state of each certificate.
func (*reportCommand) Run(inv *invocation, a *agent.Agent) error {
	defer a.WakeDaemon() // the daemon reports the end of a fault only if it has seen that fault
	result, err := a.Report(inv.ctx)
	if err != nil {
		return err
	}
	return printResult(inv, result, func(w io.Writer, r *report.Report) {
		for _, c := range r.Certificates {
			label := observed.State(c.Observed).Label()
			if c.Serial == "" {
				label = "not installed"
			}
			termsafe.Fprintf(w, "%s\t%s\t%s\n", c.Name, label, c.Serial)
		}
	})
}
