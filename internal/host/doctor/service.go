// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"slices"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
)

func serviceChecks() []Check {
	return []Check{{
		Name: "served", Area: AreaService, dependsOn: []string{"certificates-installed"}, run: checkServedCertificates,
		Description: "This host's services present the installed certificates, and Keylime's services accept only authorized clients. These are the checks of `omen-agent verify`, except those of Keylime agents on other hosts. No other service with a built-in profile presents an outdated certificate of this host.",
		Hint:        `restart the service that presents the wrong certificate, and then run "omen-agent verify"`,
	}}
}

func checkServedCertificates(ctx context.Context, env *checkEnv) []Result {
	var findings []install.Finding
	for _, s := range env.certificateSets() {
		findings = append(findings, s.Verify(ctx)...)
	}
	results := checkEach(findings, "no service is configured", func(f install.Finding) []Result {
		if f.Warning != "" {
			return warningResult(f.Certificate, "", "%s", f.Warning)
		}
		if (f.PortClosed() || errors.Is(f.Err, service.ErrNotRunning)) && env.isStopped(ctx, f.Certificate) {
			return warningResult(f.Certificate, env.Hint(f.Err), "%s: %v", f.Check, f.Err)
		}
		if f.Err != nil {
			return problemResult(f.Certificate, env.Hint(env.agent.ExplainFinding(f)), "%s: %v", f.Check, f.Err)
		}
		if _, skipped := f.NotChecked(); skipped {
			return nil
		}
		return okResult(f.Certificate, "%s %s", f.Check, f.Detail)
	})
	return append(results, env.checkOtherServices(ctx, config.InstalledServices(env.Root))...)
}

// isStopped reports whether the unit of a certificate is known to have been stopped without a failure.
func (env *checkEnv) isStopped(ctx context.Context, certificate string) bool {
	for _, c := range env.config.Certificates {
		if c.Name == certificate && c.UnitName() != "" {
			states, err := env.unitStates(ctx, []string{c.UnitName()})
			return err == nil && slices.ContainsFunc(states, agent.IsStopped)
		}
	}
	return false
}
