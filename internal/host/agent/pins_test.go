// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

// startWithEmptyEtc starts a fake systemd, and replaces /etc and /srv.
func startWithEmptyEtc(t *testing.T) *systemdtest.Systemd {
	nstest.Mount(t, "tmpfs", "/etc", "tmpfs", 0, "mode=0755")
	nstest.Mount(t, "tmpfs", "/srv", "tmpfs", 0, "mode=0755")
	writeFileWithParents(t, "/etc/passwd", "root:x:0:0::/:\nkeylime:x:4711:4711::/:\n")
	must.OK(t, os.MkdirAll("/etc/systemd/system", 0o755))
	return systemdtest.Start(t)
}

func newKeylimeTestAgent(t *testing.T, profile, unit string) *Agent {
	certificate := config.Certificate{Name: "keylime", Profile: profile, Service: config.Service{Unit: unit}}
	return newTestAgent(&config.Config{Certificates: []config.Certificate{certificate}}, new(install.Installer), t.TempDir())
}

func command(program string) []struct{ Path string } { return []struct{ Path string }{{program}} }

func TestAgentIsPinnedWithoutLoginKey(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	systemd := startWithEmptyEtc(t)
	systemd.SetUnit("site.service", systemdtest.Properties{"ExecStart": command("/usr/local/bin/wrapper")})
	systemd.SetUnit("keylime_push_model_agent.service", nil)
	a := newKeylimeTestAgent(t, keylime.Agent, "site.service")
	must.OK(t, os.MkdirAll(keylimeStore+"/current", 0o755))
	a.updatePins(t.Context())
	for _, unit := range []string{"site.service", "keylime_push_model_agent.service"} {
		if pins := must.Get(keylimeguard.ReadPins("/etc/systemd/system/" + unit + ".d/" + keylimeguard.DropInName))(t); len(pins) != 5 {
			t.Errorf("%s has the pins %v", unit, pins)
		}
	}
	if calls := systemd.TakeCalls(); calls != "" {
		t.Errorf("got the calls %q", calls)
	}
}

func TestSiteAgentIsNotedOnlyIfInUse(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	systemd := startWithEmptyEtc(t)
	a := newKeylimeTestAgent(t, keylime.Tenant, "")
	for _, tc := range []struct {
		active, unitFile string
		isNoted          bool
	}{
		{"inactive", "disabled", false},
		{"inactive", "enabled", true},
		{"active", "disabled", true},
	} {
		systemd.SetUnit("keylime_agent.service", systemdtest.Properties{
			"ExecStart": command("/usr/bin/keylime_agent"), "ActiveState": tc.active, "UnitFileState": tc.unitFile,
		})
		if err := a.Confinement(t.Context(), new(State)).Err; (err != nil) != tc.isNoted {
			t.Errorf("%s and %s: got %v", tc.active, tc.unitFile, err)
		}
	}
}

func TestRestartPinsAgentDespiteReadOnlyEtc(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	systemd := startWithEmptyEtc(t)
	must.OK(t, syscall.Mount("", "/etc", "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""))
	systemd.SetUnit("keylime_agent.service", nil)
	must.OK(t, keylimeguard.BeginRestart(t.Context(), "keylime_agent.service"))
	if pins := must.Get(keylimeguard.ReadPins("/run/systemd/system/keylime_agent.service.d/" + keylimeguard.DropInName))(t); len(pins) != 5 {
		t.Errorf("got the pins %v", pins)
	}
}

func TestAnotherUsersFilePreventsRestartAndRaisesAlarm(t *testing.T) {
	if !nstest.EnterWithoutState(t) {
		return
	}
	systemd := startWithEmptyEtc(t)
	const unit, agentFile, serverFile, projectFile = "site.service", "/etc/keylime/agent.conf.d/70.conf", "/etc/keylime/logging.conf", "/srv/keylime/compose.yaml"
	type properties = systemdtest.Properties
	agent := command("/usr/bin/keylime_agent")
	check := command("/usr/share/omen/keylime/check-files.sh")
	compose := properties{"ExecStartPre": check, "Environment": []string{"OMEN_SERVICE=verifier"}, "WorkingDirectory": "/srv/keylime"}
	for name, tc := range map[string]struct {
		profile, file string
		unit          properties
		isRefused     bool
	}{
		"pull agent":         {keylime.Agent, agentFile, properties{"ExecStart": agent}, true},
		"push agent":         {keylime.PushAgent, agentFile, properties{"ExecStart": command("/usr/bin/keylime_push_model_agent")}, true},
		"wrapped agent":      {keylime.Agent, agentFile, properties{"DropInPaths": []string{"/etc/" + keylimeguard.DropInName}}, true},
		"pinned agent":       {keylime.Agent, agentFile, properties{"ExecStart": agent, "Environment": []string{"KEYLIME_AGENT_RUN_AS=keylime:tss"}}, false},
		"unprivileged agent": {keylime.Agent, agentFile, properties{"ExecStart": agent, "User": "keylime"}, false},
		"Podman":             {keylime.Verifier, serverFile, properties{"ExecStartPre": check}, true},
		"earlier unit":       {keylime.Registrar, serverFile, properties{"Documentation": []string{"file:/usr/share/doc/omen/docs/keylime-containers.md"}}, true},
		"Compose":            {keylime.Verifier, projectFile, compose, true},
		"beside Compose":     {keylime.Verifier, agentFile, compose, false},
		"server on the host": {keylime.Verifier, serverFile, properties{"User": "keylime"}, false},
		"the site's unit":    {keylime.Verifier, serverFile, properties{"ExecStart": command("/usr/bin/podman")}, false},
	} {
		writeFileWithParents(t, tc.file, "[agent]\nrun_as = \"\"\n")
		must.OK(t, os.Chown(tc.file, 4711, 4711))
		systemd.SetUnit(unit, tc.unit)

		controller := must.Get(keylimeguard.FindService(t.Context(), service.Spec{Root: "/", Unit: unit}))(t)
		for _, err := range []error{controller.Restart(t.Context()), keylimeguard.BeginRestart(t.Context(), unit)} {
			if errors.Is(err, keylimeguard.ErrUnsafeStart) != tc.isRefused {
				t.Errorf("%s: got %v", name, err)
			}
		}
		controller.Close()
		if calls := systemd.TakeCalls(); (calls == "") != tc.isRefused {
			t.Errorf("%s: got the calls %q", name, calls)
		}

		s := &State{Status: new(Status)}
		s.assessNotes(&facts{confinement: newKeylimeTestAgent(t, tc.profile, unit).Confinement(t.Context(), s)})
		hasAlarm := len(s.Alarms) == 1 && s.Level == alarm.Critical && strings.Contains(s.Alarms[0].Reason, tc.file)
		if hasAlarm != tc.isRefused {
			t.Errorf("%s: got the alarms %v", name, s.Alarms)
		}
		must.OK(t, os.Remove(tc.file))
	}
}
