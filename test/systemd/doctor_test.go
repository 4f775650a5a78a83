// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/testutil/must"
)

// runDoctor runs one check of the installed "omen-agent doctor", and returns its results.
func (f *fixture) runDoctor(check string) []doctor.Result {
	f.t.Helper()
	output, err := exec.Command("omen-agent", "--output", "json", "doctor", "--check", check).Output()
	var exitErr *exec.ExitError
	if err != nil && !errors.As(err, &exitErr) {
		f.t.Fatal(err)
	}
	var results []doctor.Result
	if err := json.Unmarshal(output, &results); err != nil {
		f.t.Fatalf("%v: %s", err, output)
	}
	return results
}

// wantDiagnosis runs a doctor check, and expects a result with the given status whose text contains
// substr. It returns the result's hint.
func (f *fixture) wantDiagnosis(check string, status doctor.Status, substr string) (hint string) {
	f.t.Helper()
	results := f.runDoctor(check)
	i := slices.IndexFunc(results, func(r doctor.Result) bool {
		return r.Status == status && strings.Contains(r.Subject+": "+r.Message, substr)
	})
	if i < 0 {
		f.t.Errorf("%s: no %s with %q in %+v", check, status, substr, results)
		return ""
	}
	return results[i].Hint
}

// runShell runs a hint in a shell, as an operator would.
func (f *fixture) runShell(hint string) {
	f.t.Helper()
	f.run("sh", "-ec", hint)
}

// idleDropIn replaces the agent's process with sleep, for tests that only examine the unit.
const idleDropIn = "[Service]\nType=exec\nExecStart=\nExecStart=/usr/bin/sleep infinity\n"

// joinedConfig names an OpenBao, because doctor examines the units only on a host that has joined.
const joinedConfig = "[openbao]\naddresses = [\"https://127.0.0.1:8200\"]\n"

// TestDoctorDiagnosesUnitStates checks the results of "omen-agent doctor" for real unit states, and
// runs each hint to check that it fixes the problem.
func TestDoctorDiagnosesUnitStates(t *testing.T) {
	f := newFixture(t)
	f.installPackage()
	f.writeFile("/etc/omen-agent/root.pem", string(f.ca.RootPEM))
	t.Cleanup(func() { must.OK(f.t, os.Remove("/etc/omen-agent/root.pem")) })
	f.writeFile(configFile, "[pki]\nanchor = \"/etc/omen-agent/root.pem\"\n[[certificate]]\nname = \"tenant\"\nprofile = \"keylime-tenant\"\ncommon_name = \"tenant.keylime.test\"\n")
	f.writeDropIn(agentService, idleDropIn)
	t.Cleanup(func() { f.systemctl("stop", agentService) })

	f.runShell(f.commandInHint(f.wantDiagnosis("agent-service", doctor.Problem, "the unit is enabled but not running"), "systemctl daemon-reload && systemctl start"))
	f.wantDiagnosis("agent-service", doctor.OK, "enabled, and active since")
	f.systemctl("disable", agentService)
	f.runShell(f.commandInHint(f.wantDiagnosis("agent-service", doctor.Warning, "it will not start at the next boot"), "systemctl enable"))
	f.systemctl("disable", "--now", agentService)
	f.runShell(f.wantDiagnosis("agent-service", doctor.Warning, `the unit is disabled, and nothing else runs "omen-agent renew"`))
	f.wantDiagnosis("agent-service", doctor.OK, "enabled, and active since")
	f.systemctl("disable", "--now", agentService)
	must.OK(f.t, os.RemoveAll("/etc/systemd/system/"+agentService+".d"))
	f.systemctl("mask", agentService)
	hint := f.wantDiagnosis("agent-service", doctor.Warning, "the unit is masked")
	f.systemctl("unmask", agentService)
	f.writeDropIn(agentService, idleDropIn)
	f.runShell(hint)
	f.wantDiagnosis("agent-service", doctor.OK, "enabled, and active since")

	f.wantDiagnosis("unseal-service", doctor.OK, "enabled")
	f.systemctl("disable", unsealService)
	f.runShell(f.wantDiagnosis("unseal-service", doctor.Warning, "until the network is up and "+agentService+" unseals them"))
	f.wantDiagnosis("unseal-service", doctor.OK, "enabled")
}

// TestDoctorReportsRestartLoop checks the results of "omen-agent doctor" while the agent's unit
// keeps failing, and after the unit recovers.
func TestDoctorReportsRestartLoop(t *testing.T) {
	f := newFixture(t)
	f.installPackage()
	f.writeFile(configFile, joinedConfig)
	f.writeDropIn(agentService, "[Service]\nType=exec\nExecStart=\nExecStart=/usr/bin/false\n")
	t.Cleanup(func() { f.systemctl("stop", agentService) })
	f.systemctl("start", "--no-block", agentService)
	f.waitFor("auto-restart", func() bool { return f.unitProperty(agentService, "SubState") == "auto-restart" })
	f.wantDiagnosis("agent-service", doctor.Problem, "last result: exit-code")
	f.writeDropIn(agentService, "[Service]\nType=exec\nRestartSec=10ms\nExecStart=\nExecStart="+helperPath("fail-until")+" /usr/bin/sleep infinity\n")
	f.systemctl("restart", "--no-block", agentService)
	f.waitFor("three restarts", func() bool {
		n, err := strconv.Atoi(f.unitProperty(agentService, "NRestarts"))
		return err == nil && n >= 3
	})
	f.createFlagFile()
	f.waitFor("active", func() bool { return f.unitProperty(agentService, "SubState") == "running" })
	f.runShell(f.commandInHint(f.wantDiagnosis("agent-service", doctor.Warning, "automatic restarts"), "systemctl reset-failed"))
	f.wantDiagnosis("agent-service", doctor.OK, "enabled, and active since")
}

// TestDoctorReportsPendingDaemonReload changes agent.toml after systemd has loaded the units and
// the agent has started.
func TestDoctorReportsPendingDaemonReload(t *testing.T) {
	f := newFixture(t)
	f.installPackage()
	f.writeFile(configFile, joinedConfig)
	// The empty assignment removes the shipped command, whose SIGHUP would end the stand-in for the daemon.
	f.writeDropIn(agentService, idleDropIn+"ExecReload=\nExecReload=/usr/bin/true\n")
	t.Cleanup(func() { f.systemctl("stop", agentService) })
	f.systemctl("start", agentService)
	f.wantDiagnosis("daemon-reload", doctor.OK, agentService)
	f.wantDiagnosis("daemon-reload", doctor.OK, unsealService)
	f.writeFile(configFile, joinedConfig+"[[certificate]]\nname = \"web\"\nprofile = \"general\"\n")
	f.wantDiagnosis("daemon-reload", doctor.Warning, agentService+": the unit file or agent.toml has changed")
	f.runShell(f.commandInHint(f.wantDiagnosis("daemon-reload", doctor.Warning, unsealService+": the unit file or agent.toml has changed"), "systemctl daemon-reload"))
	f.runShell(f.commandInHint(f.wantDiagnosis("daemon-reload", doctor.Warning, agentService+": agent.toml has changed since omen-agent read it"), "systemctl reload"))
	f.wantDiagnosis("daemon-reload", doctor.OK, agentService)
	f.wantDiagnosis("daemon-reload", doctor.OK, unsealService)
}
