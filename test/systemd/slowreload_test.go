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
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

// slowReloadScript simulates a slow restart of a container stack. It blocks until the test creates
// the file "go-on", and then fails.
const slowReloadScript = `#!/bin/sh
echo $$ >>` + pidsFile + `
while [ ! -e ` + scratchDir + `/go-on ]; do sleep 0.1; done
echo no such container >&2
exit 3
`

// TestReloadCommandOutlivesKilledAgent kills the agent while its reload command runs. The command
// must keep running. A manual reload must then wait for that command instead of starting a second
// one. The wait must be interruptible, and must end by reporting the command's result.
func TestReloadCommandOutlivesKilledAgent(t *testing.T) {
	reload := service.Reload{Command: []string{scratchDir + "/restart-stack"}}
	if inSandbox() {
		t.Fatal(reloadWithCommand(t.Context(), t, reload.Command...))
	}
	f := newFixture(t)
	f.installPackage()
	f.writeFile(reload.Command[0], slowReloadScript)
	must.OK(f.t, os.Chmod(reload.Command[0], 0o755))
	f.writeFile(configFile, strings.ReplaceAll(reloadConfig, "/srv/reload/leaves", reload.Command[0]))
	f.startTestInUnit(agentService, t.Name())
	f.waitFor("the command runs", func() bool {
		text, err := os.ReadFile(pidsFile)
		return err == nil && len(text) > 0
	})
	commandPID := strings.TrimSpace(readFile(t, pidsFile))
	f.systemctl("kill", "--signal=KILL", agentService)
	f.waitFor("the agent has exited", func() bool { return f.unitProperty(agentService, "ActiveState") == "failed" })

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if err := reloadWithCommand(ctx, t, reload.Command...); !errors.As(err, new(*service.UnfinishedError)) {
		t.Errorf("manual reload: got %v, want an UnfinishedError", err)
	}
	if runningPIDs := strings.TrimSpace(readFile(t, pidsFile)); runningPIDs != commandPID || !isAlive(commandPID) {
		t.Errorf("the command had PID %s, but now the PIDs are %s", commandPID, runningPIDs)
	}
	f.writeFile(scratchDir+"/go-on", "")
	if err := reloadWithCommand(t.Context(), t, reload.Command...); err == nil || !strings.HasSuffix(err.Error(), "exit status 3: no such container") {
		t.Errorf("result of the finished command: %v", err)
	}
}

// TestPostponedReloadWorksWithLoadCredential covers a service that gets its key from systemd as a
// credential, and whose user cannot read the key file. Resuming a postponed installation must not
// treat the unreadable file as an error.
func TestPostponedReloadWorksWithLoadCredential(t *testing.T) {
	f := newWebFixture(t)
	f.addUnit(webUnit, webUnitFile(" %d/crt %d/key", "User=daemon\nLoadCredential=crt:"+webDir+"/web.crt\nLoadCredential=key:"+webDir+"/web.key\n"))
	f.deliverVerified(install.ActRestart)
	items := []install.Item{f.newWebItem(install.ActReload)}
	items[0].Files.Owner = "root"
	items[0].Service.Reload = []string{"/bin/sh", "-c", "until [ -e " + flagFile + " ]; do sleep 0.1; done; systemctl restart " + webUnit}
	deliveries, err := install.Deliver(t.Context(), []install.Order{{Installer: f.installer, Items: items}}, func(install.Stage) {})
	must.OK(f.t, err)
	f.createFlagFile()
	must.OK(f.t, deliveries[0].Err)
	must.OK(f.t, f.installer.AwaitReload(t.Context(), items))
	if d, err := f.installer.Resume(t.Context(), items, func(install.Stage) {}); err != nil || d == nil || d.Err != nil {
		t.Fatalf("%+v, %v", d, err)
	}
	f.waitUntilWebServed()
}
