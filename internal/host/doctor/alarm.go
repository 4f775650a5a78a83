// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"slices"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/termsafe"
)

const alarmCheckName = "alarm"

func alarmChecks() []Check {
	return []Check{{
		Name: alarmCheckName, Area: AreaService, needsRoot: true, run: checkAlarm,
		Description: "the program of `command` in `[alarm]` is executable; with `--check alarm` it is run once, with `OMEN_KIND=test`",
		Hint:        "correct the program, or command in [alarm]",
	}}
}

// checkAlarm verifies that the alarm command is executable. It runs the command only if the check
// was requested by name, because the command may page an operator.
func checkAlarm(ctx context.Context, env *checkEnv) []Result {
	command := env.config.Alarm.Command
	requested := slices.Contains(env.Only, alarmCheckName)
	// A configuration error may be the reason why the command is missing.
	if len(command) == 0 && requested && len(env.configErrs) > 0 {
		return env.errorResultFor("", env.configErrs[0])
	}
	if len(command) == 0 {
		return notApplicable("agent.toml has no valid command in [alarm]")
	}
	if err := env.agent.CheckAlarmCommand(); err != nil {
		return problemResult("", "", "%v: nobody is told of alarms", err)
	}
	if !requested {
		return okResult(command[0], "can be run; %s runs it", termsafe.Command("omen-agent", "doctor", "--check", alarmCheckName))
	}
	testAlarm := agent.Alarm{Kind: agent.AlarmTest, Level: alarm.Warning, Reason: "this is a test by omen-agent doctor"}
	if err := env.agent.Notify(ctx, testAlarm); err != nil {
		return problemResult("", "", "%v", err)
	}
	return okResult(command[0], "has run with OMEN_KIND=test")
}
