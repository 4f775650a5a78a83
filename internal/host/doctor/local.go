// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
)

// localChecks names the checks whose problems are alarms. They need neither the network nor the TPM.
// Package agent has its own rules for the certificates, the services and the TPM.
var localChecks = []string{"configuration", "configuration-files", "units", "keylime-settings", "disk", "state-folder", "unseal-service", alarmCheckName}

// LocalAlarms runs the cheap checks on a state that has already been read. It implements
// [agent.Agent.LocalChecks].
func (d Doctor) LocalAlarms(ctx context.Context, state *agent.State) (alarms []agent.Alarm) {
	env := d.newCheckEnv()
	defer env.close()
	env.state = func() *agent.State { return state }
	var results []Result
	for _, c := range Checks() {
		if slices.Contains(localChecks, c.Name) {
			results = append(results, c.execute(ctx, env, results)...)
		}
	}
	for _, r := range results {
		if r.Status == Problem {
			reason := strings.TrimPrefix(r.Subject+": "+r.Message, ": ") + "; " + r.Hint
			alarms = append(alarms, agent.Alarm{Kind: agent.AlarmSetup, Level: alarm.Warning, Reason: reason})
		}
	}
	if found := env.autoRenewalAlarm(ctx); found != nil {
		alarms = append(alarms, *found)
	}
	return alarms
}
