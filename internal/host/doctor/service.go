// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"

	"funlab.casa/omen/install"
)

func serviceChecks() []Check {
	return []Check{{
		Name: "served", Area: AreaService, dependsOn: []string{"certificates-installed"}, run: checkServedCertificates,
		Description: "this host's services present the installed certificates, refuse strangers and accept a client, as omen-agent verify asks. Agents on other hosts are not asked",
		Hint:        "restart the service that presents another certificate, then omen-agent verify",
	}}
}

func checkServedCertificates(ctx context.Context, env *checkEnv) []Result {
	var findings []install.Finding
	for _, s := range env.certificateSets() {
		findings = append(findings, s.Verify(ctx)...)
	}
	return checkEach(findings, "no service is configured", func(f install.Finding) []Result {
		if f.Err != nil {
			return problemResult(f.Certificate, env.Hint(env.agent.ExplainFinding(f)), "%s: %v", f.Check, f.Err)
		}
		if _, skipped := f.NotChecked(); skipped {
			return nil
		}
		return okResult(f.Certificate, "%s %s", f.Check, f.Detail)
	})
}
