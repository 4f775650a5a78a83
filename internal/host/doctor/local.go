// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/sysquery"
)

// localChecks names the checks whose problems are alarms. They need neither the network nor the TPM.
// Package agent has its own rules for the certificates, the services and the TPM.
var localChecks = []string{
	"configuration", "configuration-files", installedCheck, "certificate-chain", "certificate-pair", "certificate-usage", "certificate-owner", "certificate-files",
	"units", "keylime-settings", "keylime-tmpfiles", "disk", "memory", "state-folder", "unseal-service", "metrics-textfile", "metrics-listen", "sinks", alarmCheckName,
}

const installedCheck = "certificates-installed"

// needsAlarm excludes the problems that the agent's own rules report, or that the daemon is about to fix.
func needsAlarm(r Result, state *agent.State) bool {
	switch {
	case r.Status != Problem || r.Check == installedCheck:
		return false
	case r.Check == "sinks": // after a boot, a token is missing until the daemon has logged in
		return slices.ContainsFunc(state.Sinks, func(s agent.SinkStatus) bool { return s.Failure != nil })
	case strings.HasPrefix(r.Check, "certificate-"):
		isExplained := func(a agent.Alarm) bool { return a.Certificate == r.Subject && a.Level >= alarm.Warning }
		return !state.Interrupted && !slices.ContainsFunc(state.Alarms, isExplained)
	}
	return true
}

// LocalAlarms runs the cheap checks on a state that has already been read. It implements
// [agent.Agent.LocalChecks].
func (d Doctor) LocalAlarms(ctx context.Context, state *agent.State) []agent.Alarm {
	env := d.newCheckEnv()
	defer env.close()
	alarms := env.setupAlarms(ctx, state)
	if found := env.autoRenewalAlarm(ctx); found != nil {
		alarms = append(alarms, *found)
	}
	return alarms
}

// JoinAlarms is like [Doctor.LocalAlarms], but ignores omen-agent's own units. A join enables and
// restarts them only after it has sent its report.
func (d Doctor) JoinAlarms(ctx context.Context, state *agent.State) []agent.Alarm {
	d.Skip = []string{"unseal-service"}
	env := d.newCheckEnv()
	defer env.close()
	return env.setupAlarms(ctx, state)
}

func (env *checkEnv) setupAlarms(ctx context.Context, state *agent.State) (alarms []agent.Alarm) {
	ctx = sysquery.WithoutVersions(ctx) // no local check reads them, and at boot the services are waiting
	env.state = func() *agent.State { return state }
	var results []Result
	for _, c := range Checks() {
		if slices.Contains(localChecks, c.Name) && !slices.Contains(env.Skip, c.Name) {
			results = append(results, c.execute(ctx, env, results)...)
		}
	}
	for _, r := range results {
		if needsAlarm(r, state) {
			reason := strings.TrimPrefix(r.Subject+": "+r.Message, ": ")
			if state.Restriction == "" || !followsFromRestriction(r, state) {
				reason += "; " + r.Hint
			}
			alarms = append(alarms, agent.Alarm{Kind: agent.AlarmSetup, Level: alarm.Warning, Reason: reason})
		}
	}
	return alarms
}
