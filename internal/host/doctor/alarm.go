// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"slices"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/termsafe"
)

const alarmCheck = "alarm"

func alarmChecks() []Check {
	return []Check{{
		Name: alarmCheck, Area: AreaService, root: true, run: checkAlarm,
		Asks:   "the program of `command` in `[alarm]` is executable; with `--check alarm` it is run once, with `OMEN_KIND=test`",
		Remedy: "correct the program, or command in [alarm]",
	}}
}

// checkAlarm runs the command only if the check was asked for by name: it may wake somebody.
func checkAlarm(ctx context.Context, p *exam) []Result {
	command, named := p.config.Alarm.Command, slices.Contains(p.Only, alarmCheck)
	if len(command) == 0 && named && len(p.faults) > 0 { // one of them may have taken the command away
		return p.failed("", p.faults[0])
	}
	if len(command) == 0 {
		return notApplicable("agent.toml has no valid command in [alarm]")
	}
	if err := p.agent.CheckAlarmCommand(); err != nil {
		return problem("", "", "%v: nobody is told of alarms", err)
	}
	if !named {
		return ok(command[0], "can be run; %s runs it", termsafe.Command("omen-agent", "doctor", "--check", alarmCheck))
	}
	test := agent.Alarm{Kind: agent.AlarmTest, Level: alarm.Warning, Reason: "this is a test by omen-agent doctor"}
	if err := p.agent.Tell(ctx, test); err != nil {
		return problem("", "", "%v", err)
	}
	return ok(command[0], "has run with OMEN_KIND=test")
}
