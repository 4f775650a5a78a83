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
		Description: "The program named by `command` in `[alarm]` is executable, and its last run did not fail. With `--check alarm`, doctor also runs it once with `OMEN_KIND=test`.",
		Hint:        "fix the program, or correct command in [alarm]",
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
		return problemResult("", "", "%v, so no alerts can be sent", err)
	}
	if !requested {
		testCommand := termsafe.Command("omen-agent", "doctor", "--check", alarmCheckName)
		if failure := env.agent.AlarmCommandFailure(); failure != "" {
			return problemResult("", "fix command in [alarm]. A test alert shows the error, or clears this alarm if it succeeds: "+testCommand, "%s", failure)
		}
		return okResult(command[0], `is executable; to send a test alert, run "%s"`, testCommand)
	}
	testAlarm := agent.Alarm{Kind: agent.AlarmTest, Level: alarm.Warning, Reason: "this is a test alert from omen-agent doctor"}
	if err := env.agent.SendAlert(ctx, testAlarm); err != nil {
		return problemResult("", "", "%v", err)
	}
	return okResult(command[0], "ran successfully with OMEN_KIND=test")
}
