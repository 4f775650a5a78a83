// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/testutil/must"
)

// restartStack is between a stop and a start until the test lets it go on.
const restartStack = `#!/bin/sh
echo $$ >>` + pids + `
while [ ! -e ` + notes + `/go-on ]; do sleep 0.1; done
echo no such container >&2
exit 3
`

// TestReloadOutlivesTheAgent: the agent is killed while its reload command runs. The command goes
// on. Who reloads by hand then does not start a second one, may be interrupted too, and is told at
// last how it ended.
func TestReloadOutlivesTheAgent(t *testing.T) {
	how := service.Reload{Command: []string{notes + "/restart-stack"}}
	if sandboxed() {
		t.Fatal(reloadBy(t.Context(), t, how.Command...))
	}
	m := newMachine(t)
	m.installPackage()
	m.write(how.Command[0], restartStack)
	must.OK(m.t, os.Chmod(how.Command[0], 0o755))
	m.write(configFile, strings.ReplaceAll(reloadConfig, "/srv/reload/leaves", how.Command[0]))
	m.begins(agentService, t.Name())
	m.await("the command runs", func() bool { text, err := os.ReadFile(pids); return err == nil && len(text) > 0 })
	command := strings.TrimSpace(read(t, pids))
	m.systemctl("kill", "--signal=KILL", agentService)
	m.await("the agent has ended", func() bool { return m.show(agentService, "ActiveState") == "failed" })

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if err := reloadBy(ctx, t, how.Command...); !errors.As(err, new(*service.UnfinishedError)) {
		t.Errorf("by hand: %v", err)
	}
	if left := strings.TrimSpace(read(t, pids)); left != command || !alive(command) {
		t.Errorf("process %s, and now %s", command, left)
	}
	m.write(notes+"/go-on", "")
	if err := reloadBy(t.Context(), t, how.Command...); err == nil || !strings.HasSuffix(err.Error(), "exit status 3: no such container") {
		t.Errorf("at its end: %v", err)
	}
}

// TestSlowReloadWithCredentials: the service's user cannot read the key, since systemd hands it over.
// That is no fault in a postponed installation either.
func TestSlowReloadWithCredentials(t *testing.T) {
	m := newWeb(t)
	m.play(webUnit, serving(" %d/crt %d/key", "User=daemon\nLoadCredential=crt:"+webFolder+"/web.crt\nLoadCredential=key:"+webFolder+"/web.key\n"))
	m.proven(install.ActRestart)
	items := []install.Item{m.webItem(install.ActReload)}
	items[0].Files.Owner = "root"
	items[0].Service.Reload = []string{"/bin/sh", "-c", "until [ -e " + flag + " ]; do sleep 0.1; done; systemctl restart " + webUnit}
	all, err := install.Deliver(t.Context(), []install.Order{{Installer: m.installer, Items: items}}, func(install.Stage) {})
	must.OK(m.t, err)
	m.raiseFlag()
	must.OK(m.t, errors.Join(all[0].Err, m.installer.AwaitReload(t.Context(), items)))
	if d, err := m.installer.Resume(t.Context(), items, func(install.Stage) {}); err != nil || d == nil || d.Err != nil {
		t.Fatalf("%+v, %v", d, err)
	}
	m.servesWeb()
}
