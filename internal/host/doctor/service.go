// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

func serviceChecks() []Check {
	return []Check{{
		Name: "served", Area: AreaService, dependsOn: []string{"certificates-installed"}, run: checkServedCertificates,
		Description: "This host's services present the installed certificates, and Keylime's services accept only authorized clients. These are the checks of `omen-agent verify`, except those of Keylime agents on other hosts. No other service with a built-in profile presents an outdated certificate of this host.",
		Hint:        agent.WrongLeafHint + `. Afterwards, run "omen-agent verify"`,
	}}
}

const closedPortHint = "check that the service is running, and listens on that address. If it listens elsewhere, set probe in [certificate.service]"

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
			return warningResult(f.Certificate, cmp.Or(env.Hint(f.Err), "start the service when you need it"), "%s: %v", f.Check, f.Err)
		}
		if f.PortClosed() {
			return problemResult(f.Certificate, cmp.Or(errhint.Of(f.Err), closedPortHint), "%s: %v", f.Check, f.Err)
		}
		if f.Err != nil {
			return problemResult(f.Certificate, env.Hint(env.agent.ExplainFinding(f)), "%s: %v", f.Check, f.Err)
		}
		if _, skipped := f.NotChecked(); skipped {
			return nil
		}
		return okResult(f.Certificate, "%s %s", f.Check, f.Detail)
	})
	for _, c := range env.config.Certificates {
		isExplained := slices.ContainsFunc(findings, func(f install.Finding) bool {
			return f.Certificate == c.Name && errors.Is(f.Err, service.ErrNotRunning)
		})
		if !isExplained {
			results = append(results, env.checkUnitFault(ctx, c.Name, agent.UnitOf(&c))...)
		}
	}
	return append(results, env.checkUnlistedServices(ctx)...)
}

func (env *checkEnv) checkUnlistedServices(ctx context.Context) (results []Result) {
	outdated, err := env.agent.OutdatedServices(ctx, env.state())
	if err != nil {
		return warningResult("", "systemctl status", "%v", err)
	}
	for _, o := range outdated {
		results = append(results, problemResult(o.Unit, o.Hint, "%s", o.Reason)...)
	}
	return results
}

// isStopped reports whether the unit of a certificate is known to have been stopped without a failure.
func (env *checkEnv) isStopped(ctx context.Context, certificate string) bool {
	for _, c := range env.config.Certificates {
		if c.Name == certificate && agent.UnitOf(&c) != "" {
			states, err := env.unitStates(ctx, []string{agent.UnitOf(&c)})
			return err == nil && slices.ContainsFunc(states, agent.IsStopped)
		}
	}
	return false
}

// checkUnitFault returns a problem if a unit has failed or keeps restarting. unit may be empty.
func (env *checkEnv) checkUnitFault(ctx context.Context, subject, unit string) []Result {
	if unit == "" {
		return nil
	}
	states, err := env.unitStates(ctx, []string{unit})
	if err != nil {
		return warningResult(subject, termsafe.Command("systemctl", "status", unit), "cannot check whether %s is running: %v", unit, err)
	}
	for _, state := range states {
		if _, reason := agent.UnitFault(state, time.Now()); reason != "" {
			return problemResult(subject, "to see why, run: "+termsafe.Command("journalctl", "-u", unit), "%s", reason)
		}
	}
	return nil
}
