// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"slices"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
)

func otherAlarmsChecks() []Check {
	return []Check{{
		Name: "other-alarms", Area: AreaService, needsRoot: true, dependsOn: []string{"configuration"}, run: checkOtherAlarms,
		Description: "`omen-agent status` has no alarm that the other checks have not shown.",
		Hint:        `see "Alarms" in the manual (reference/metrics.md)`,
	}}
}

// checksByAlarm names the checks that describe an alarm in more detail. A kind need not be listed.
var checksByAlarm = map[agent.AlarmKind][]string{
	agent.AlarmExpiry:         {"certificate-validity"},
	agent.AlarmMissing:        {installedCheck, "certificate-files"},
	agent.AlarmKey:            {"certificate-keys", "tpm-storage-root"},
	agent.AlarmInterrupted:    {"last-renewal"},
	agent.AlarmRenewal:        {"last-renewal"},
	agent.AlarmNotServed:      {"served"},
	agent.AlarmClock:          {"clock"},
	agent.AlarmLockout:        {"tpm-lockout"},
	agent.AlarmCAExpiry:       {"pki-ca"},
	agent.AlarmEntityPolicies: {"host-rights"},
	agent.AlarmCheckIn:        {"openbao-dns", "openbao-reachable", "openbao-tls", "openbao-seal", "host-known", "login"},
	agent.AlarmSecret:         {"secrets"},
	agent.AlarmRestriction:    {"host-known"},
}

func checkOtherAlarms(ctx context.Context, env *checkEnv) []Result {
	status, err := env.agent.Health(ctx)
	if err != nil { // the check last-renewal reports the error
		return notApplicable("not checked: %v", err)
	}
	return resultsOr(OtherAlarms(status.Alarms, slices.Concat(env.failedChecks, env.Skip)), okResult("", "no other alarm"))
}

// OtherAlarms returns a warning for each alarm that none of the named checks covers.
func OtherAlarms(alarms []agent.Alarm, checks []string) (results []Result) {
	for _, a := range alarms {
		isCovered := slices.ContainsFunc(checksByAlarm[a.Kind], func(name string) bool { return slices.Contains(checks, name) })
		if a.Level >= alarm.Warning && !isCovered {
			results = append(results, warningResult(a.Certificate, "", "alarm %s: %s", a.Kind, a.Reason)...)
		}
	}
	return results
}
