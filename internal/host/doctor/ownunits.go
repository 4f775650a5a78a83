// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/conflict"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/termsafe"
)

func ownUnitChecks() []Check {
	return []Check{
		{
			Name: "agent-service", Area: AreaInstall, run: ofUnits(checkAgentUnit),
			Asks:   "`omen-agent.service` is enabled and runs without restarting; or a timer, a service or cron runs omen-agent renew",
			Remedy: "systemctl enable --now " + unitfile.Agent,
		},
		{
			Name: "unseal-service", Area: AreaInstall, root: true, run: ofUnits(checkUnsealUnit),
			Asks:   "`omen-agent-unseal.service` is enabled where a key is sealed, and did not fail",
			Remedy: "systemctl enable " + unitfile.Unseal,
		},
		{
			Name: "daemon-reload", Area: AreaInstall, root: true, run: ofUnits(checkReloaded),
			Asks:   "systemd has read the current units, and systemd and the running agent the current agent.toml",
			Remedy: afterChange,
		},
	}
}

// ownUnits is what systemd says of our units; both are nil where it does not run.
type ownUnits struct {
	agent, unseal *service.State
	err           error
}

func (p *exam) own(ctx context.Context) ownUnits {
	return p.systemd.get(func() (own ownUnits) {
		states, err := p.units(ctx, []string{unitfile.Agent, unitfile.Unseal})
		own.err = err
		if len(states) == 2 {
			own.agent, own.unseal = &states[0], &states[1]
		}
		return own
	})
}

// ofUnits makes a check that only applies where systemd answers.
func ofUnits(check func(context.Context, *exam, ownUnits) []Result) func(context.Context, *exam) []Result {
	return func(ctx context.Context, p *exam) []Result {
		own := p.own(ctx)
		switch {
		case own.err != nil:
			return notApplicable("systemd does not answer: %v", own.err)
		case own.agent == nil:
			return notApplicable("systemd does not run here")
		}
		return check(ctx, p, own)
	}
}

func checkAgentUnit(ctx context.Context, p *exam, own ownUnits) []Result {
	switch u := *own.agent; {
	case u.Load == "not-found" || u.Load == "masked" || u.Load == "loaded" && u.Active == "inactive" && !u.Enabled:
		return p.otherWay(ctx, u)
	case u.Load != "loaded":
		return problem(unitfile.Agent, "systemd-analyze verify "+unitfile.Agent, "systemd cannot load it: %s", u.Load)
	default:
		return runs(u)
	}
}

// Unattended returns an alarm if nothing renews automatically, now or after the next boot, or if the
// running agent has an old agent.toml. Without systemd it returns nil.
func Unattended(ctx context.Context, search conflict.Search) *agent.Alarm {
	return (&exam{Doctor: Doctor{units: service.States}, search: search}).unattended(ctx)
}

func (p *exam) unattended(ctx context.Context) *agent.Alarm {
	own := p.own(ctx)
	if own.agent == nil {
		return nil
	}
	results := p.outdated(*own.agent)
	if own.agent.Active != "active" || !own.agent.Enabled {
		results = ownUnitChecks()[0].make(ctx, p, nil)
	}
	if len(results) == 0 || results[0].Status == OK {
		return nil
	}
	r := results[0]
	return &agent.Alarm{Kind: agent.AlarmRenewal, Level: alarm.Warning, Reason: r.About + ": " + r.Seen + ": " + r.Remedy}
}

// otherWay is for a host without a running service: a timer or cron may renew instead.
func (p *exam) otherWay(ctx context.Context, u service.State) []Result {
	ways, err := p.search.Ours(ctx)
	seen, mend := "it is disabled", ""
	switch u.Load {
	case "not-found":
		seen, mend = "it is not installed", "install the package omen-agent, or let a timer run omen-agent renew"
	case "masked":
		seen, mend = "it is masked", unmask(unitfile.Agent)+" && systemctl enable --now "+unitfile.Agent
	}
	switch {
	case len(ways) > 0:
		return ok(unitfile.Agent, "%s; omen-agent is run by %s", seen, strings.Join(ways, ", "))
	case err != nil:
		return warning(unitfile.Agent, mend, "%s, and some files that may run omen-agent could not be read: %v", seen, err)
	}
	return warning(unitfile.Agent, mend, "%s, and nothing else runs omen-agent renew: certificates expire unless you renew them by hand", seen)
}

// unmask lifts both kinds of mask: systemctl leaves one below /run in place unless it is told.
func unmask(unit string) string {
	return termsafe.Command("systemctl", "unmask", unit) + " && " + termsafe.Command("systemctl", "unmask", "--runtime", unit)
}

// manyRestarts are more than a TPM that comes late, or one bad night, explains.
const manyRestarts = 3

// runs judges a unit that is meant to run.
func runs(u service.State) []Result {
	const look = "journalctl -u " + unitfile.Agent + " -n 50"
	switch {
	case u.Sub == "auto-restart":
		return problem(unitfile.Agent, look+" shows why", "it keeps stopping: %d restarts, last result: %s", u.Restarts, u.Result)
	case u.Active == "failed":
		return problem(unitfile.Agent, look+" shows why; then systemctl restart "+unitfile.Agent, "it has failed: %s", u.Result)
	case u.Active == "inactive":
		return problem(unitfile.Agent, "systemctl daemon-reload && systemctl start "+unitfile.Agent, "it is enabled but not running")
	case !u.Enabled:
		return warning(unitfile.Agent, "systemctl enable "+unitfile.Agent, "it is running but not enabled: it will not start at the next boot")
	case u.Restarts >= manyRestarts:
		return warning(unitfile.Agent, look+" shows why; once that is fixed: systemctl reset-failed "+unitfile.Agent, "it is running, after %d automatic restarts", u.Restarts)
	case u.Since.IsZero():
		return ok(unitfile.Agent, "%s", u.Active)
	}
	return ok(unitfile.Agent, "enabled, and %s since %s", u.Active, u.Since.Format(time.RFC3339))
}

func checkUnsealUnit(_ context.Context, p *exam, own ownUnits) []Result {
	if !p.hasSealed() {
		return notApplicable("no key is sealed")
	}
	switch u := *own.unseal; {
	case u.Load == "not-found":
		return warning(unitfile.Unseal, "install the package omen-agent, or let omen-agent unseal run at boot before the services", "it is not installed, but keys are sealed")
	case u.Load == "masked":
		return warning(unitfile.Unseal, unmask(unitfile.Unseal)+" && systemctl enable "+unitfile.Unseal, "it is masked, but keys are sealed")
	case u.Active == "failed":
		return warning(unitfile.Unseal, "journalctl -b -u "+unitfile.Unseal+" shows why; then systemctl restart "+unitfile.Unseal, "it failed: %s", u.Result)
	case u.Enabled:
		return ok(unitfile.Unseal, "enabled")
	case own.agent.Enabled:
		return warning(unitfile.Unseal, "", "it is not enabled: after a boot %s unseals keys, but only once the network is up", unitfile.Agent)
	}
	return problem(unitfile.Unseal, "", "neither it nor %s is enabled: after a boot services have no keys", unitfile.Agent)
}

// hasSealed reports that a key is sealed, or will be by the first renewal.
func (p *exam) hasSealed() bool {
	sealed := slices.ContainsFunc(p.installed(), func(c agent.Certificate) bool { return c.KeyPlace == install.KeySealed })
	return sealed || len(p.installed()) == 0 && seals(p.config)
}

func checkReloaded(_ context.Context, p *exam, own ownUnits) []Result {
	loaded := slices.DeleteFunc([]service.State{*own.agent, *own.unseal}, func(u service.State) bool { return u.Load != "loaded" })
	return eachOf(loaded, "no unit of ours is loaded", func(u service.State) []Result {
		switch {
		case u.Stale && u.Name == unitfile.Unseal:
			return warning(u.Name, "systemctl daemon-reload", "it or agent.toml has changed since systemd read them")
		case u.Stale:
			return warning(u.Name, "", "it or agent.toml has changed since systemd read them")
		}
		return or(p.outdated(u), ok(u.Name, "up to date"))
	})
}

// outdated is the warning that the running agent has not read the current agent.toml, or data file
// of a program; nil where it has.
func (p *exam) outdated(u service.State) []Result {
	if u.Name != unitfile.Agent || u.PID == 0 {
		return nil
	}
	path := filepath.Join(p.search.Root, config.DefaultPath)
	programs, _ := filepath.Glob(filepath.Join(filepath.Dir(path), config.ProgramsFolder, "*.toml")) // the pattern is one
	for _, name := range append([]string{path}, programs...) {
		if file, err := os.Stat(name); err == nil && file.ModTime().After(u.Changed) {
			return warning(u.Name, termsafe.Command("systemctl", "reload", u.Name), "%s has changed since it was read: renewals are still made by the old one", filepath.Base(name))
		}
	}
	return nil
}
