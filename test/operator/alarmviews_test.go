// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestEveryAlarmIsInEveryView(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	hostReport := report.Report{Version: "v0.3.0", Document: f.StoreJoinDocument()}
	web := f.NewHost("web")
	file := writeFleetFile(t, fmt.Sprintf("[host.web]\ntpm = %q\nnginx = \"web.test\"\n", web.ID))
	runOmen(t, "", "apply", "-y", "-f", file).expect(0)
	hostReport.Certificates = []report.Certificate{{Name: "nginx", Serial: web.Renew(fleettest.PKIPath, "web.nginx", "web.test"), State: report.Served}}
	wantInViews := func(kind string, level alarm.Level, statusCode int, text string) {
		t.Helper()
		hostReport.Alarms = []report.Alarm{{Kind: kind, Level: level.String(), Since: time.Now()}}
		web.SendReport(hostReport)
		status, hosts, apply := startOmen(t, "", "status"), startOmen(t, "", "hosts"), startOmen(t, "", "apply", "-f", file, "--wait", "1m")
		status().expect(statusCode, text)
		hosts().expect(0, text)
		apply().expect(0, text)
	}

	ownWords := map[agent.AlarmKind]string{agent.AlarmRenewal: "a failed renewal", agent.AlarmSetup: "A local check"}
	kinds := append(agent.AlarmKinds(), "of-a-later-version")
	for _, kind := range kinds {
		code := 10
		if kind == agent.AlarmAttestation || kind == agent.AlarmRestriction || kind == agent.AlarmLoginKey { // OpenBao's own records decide
			code = 0
		}
		wantInViews(string(kind), alarm.Warning, code, cmp.Or(ownWords[kind], "alarm "+string(kind)))
		if results := doctor.OtherAlarms([]agent.Alarm{{Kind: kind, Level: alarm.Warning}}, []string{"disk"}); len(results) != 1 {
			t.Errorf("doctor shows %s as %v", kind, results)
		}
	}
	wantAlerts(t, kinds)
	for _, kind := range []string{alarm.NoteUnconfined, alarm.NoteLeafOnly, alarm.NoteDroppedKey, alarm.NoteOtherJob} {
		wantInViews(kind, alarm.Info, 0, `(?m)^(note: web:|web +) [A-Z]`)
	}
}

// wantAlerts checks that the shipped rules fire for a host with each kind of alarm.
func wantAlerts(t *testing.T, kinds []agent.AlarmKind) {
	t.Helper()
	// These kinds have a rule on the metrics that accompany them.
	metrics := map[agent.AlarmKind]map[string]int{
		agent.AlarmExpiry:      {"omen_certificate_not_before_timestamp_seconds": -10000, "omen_certificate_not_after_timestamp_seconds": 2800},
		agent.AlarmInterrupted: {"omen_set_unproven": 1},
		agent.AlarmClock:       {"omen_clock_offset_seconds": 31},
		agent.AlarmLockout:     {"omen_tpm_locked_out": 1},
	}
	tools := must.Get(testnet.FindTools())(t)
	var text strings.Builder
	fmt.Fprintf(&text, "rule_files: [%q]\ntests:\n", filepath.Join(tools.Module, "dist/prometheus/omen.rules.yml"))
	for _, kind := range kinds {
		fmt.Fprintf(&text, "- name: %s\n  interval: 1m\n  input_series:\n  - {series: 'omen_alarm_level{kind=%[1]q}', values: 2+0x20}\n", kind)
		for name, value := range metrics[kind] {
			fmt.Fprintf(&text, "  - {series: %s, values: %d+0x20}\n", name, value)
		}
		text.WriteString(`  promql_expr_test: [{expr: 'count(ALERTS{alertstate="firing"})', eval_time: 20m, exp_samples: [{labels: '{}', value: 1}]}]` + "\n")
	}
	path := filepath.Join(t.TempDir(), "test.yml")
	must.OK(t, os.WriteFile(path, []byte(text.String()), 0o600))
	if output, err := exec.CommandContext(t.Context(), must.Get(tools.Promtool())(t), "test", "rules", path).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, output)
	}
}
