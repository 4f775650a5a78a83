// SPDX-License-Identifier: Apache-2.0

//go:build long

package packagecache

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/aptrepo"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	moduleDir  = "../../.."
	testBinary = "/opt/test"
	sandboxEnv = "OMEN_TEST_SANDBOX"
)

func TestMain(m *testing.M) {
	nspawn.ExecIfLauncher()
	os.Exit(m.Run())
}

// bootTenant boots a container that has omen-agent, its shipped units and this test binary.
func bootTenant(t *testing.T, archive string) *nspawn.Fixture {
	testenv.Require(t, testenv.Root(), testenv.Program("systemd-nspawn"))
	runtime.LockOSThread()
	module := must.Get(filepath.Abs(moduleDir))(t)
	c := nspawn.NewFixture(t.Context(), t, module, &nspawn.Container{
		Archive:       archive,
		ReadOnlyBinds: []string{must.Get(os.Executable())(t) + ":" + testBinary, module + "/bin/omen-agent:/usr/bin/omen-agent"},
	})
	for _, unit := range []string{"omen-agent.service", Unit} {
		c.WriteFile("/usr/lib/systemd/system/"+unit, string(must.Get(os.ReadFile(module+"/dist/systemd/"+unit))(t)))
	}
	c.WriteFile("/etc/systemd/system/omen-agent.service.d/test.conf", `[Unit]
ConditionPathExists=
[Service]
Type=oneshot
Restart=no
WatchdogSec=0
Environment=`+sandboxEnv+`=1 TMPDIR=/srv
ExecStart=
ExecStart=`+testBinary+` -test.run=^TestUnitAnswersSandboxedDaemon$
`)
	must.OK(t, os.RemoveAll(c.RootDir()+"/etc/apt/sources.list"), os.RemoveAll(c.RootDir()+"/etc/apt/sources.list.d"))
	must.OK(t, c.RootFS().Chroot(t.Context(), "systemctl", "mask", "docker.service", "containerd.service", "nginx.service"))
	must.OK(t, c.Boot(t.Context()))
	return c
}

// TestUnitAnswersSandboxedDaemon runs the client in omen-agent.service, and the real program in its own unit.
func TestUnitAnswersSandboxedDaemon(t *testing.T) {
	if os.Getenv(sandboxEnv) != "" {
		checkClientInSandbox(t)
		return
	}
	for name, archive := range map[string]string{"Debian 12": "debian-web.tar", "Debian 13": "debian-containers.tar"} {
		t.Run(name, func(t *testing.T) {
			c := bootTenant(t, archive)
			if _, err := c.Run(t.Context(), "systemctl", "start", "omen-agent.service"); err != nil {
				journal, _ := c.Run(t.Context(), "journalctl", "-o", "cat", "-u", "omen-agent*")
				t.Fatalf("%v:\n%s", err, journal)
			}
			for _, dir := range []string{requestsDir, stateDir + "/" + packagesDir} {
				output, _ := c.Run(t.Context(), "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "ls", dir)
				if !strings.Contains(string(output), "Permission denied") {
					t.Errorf("another user lists %s: %s", dir, output)
				}
			}
		})
	}
}

func checkClientInSandbox(t *testing.T) {
	f := &fixture{t: t, repo: aptrepo.New(t), client: NewClient("/", StartUnit)}
	must.OK(t, os.Chmod(f.repo.Key, 0o644))
	f.write(sourcesFile, f.repo.Source())
	f.write("/etc/apt/auth.conf.d/test.conf", "machine "+f.repo.URL+" login omen password secret")
	f.repo.Intercept(func(w http.ResponseWriter, r *http.Request) bool {
		_, password, _ := r.BasicAuth()
		return password != "secret" && failWith(http.StatusUnauthorized, "")(w, r)
	})
	first, second := f.publish("first"), f.publish("second")

	const dropIn = "/run/systemd/system/" + Unit + ".d/fail.conf"
	f.write(dropIn, "[Service]\nExecStart=\nExecStart=/bin/false\n")
	must.OK(t, service.DaemonReload(t.Context()))
	wait.For(t, time.Minute, "the unit's failure is reported", func() bool {
		_, err := f.ask("web", first)
		return strings.Contains(fmt.Sprint(err), Unit+" has failed with the result exit-code")
	})

	must.OK(t, os.Remove(dropIn))
	must.OK(t, service.DaemonReload(t.Context()))
	for _, want := range []Want{first, second} { // the second run may have another user ID
		wait.ForSuccess(t, time.Minute, func(context.Context) error {
			if results, err := f.ask("web", want); results[0].State != Resolved {
				return fmt.Errorf("%v: %w", results, err)
			}
			return nil
		})
		wait.For(t, time.Minute, "the unit ends", func() bool {
			return must.Get(service.States(t.Context(), []string{Unit}))(t)[0].Active == "inactive"
		})
	}

	must.OK(t, os.Chtimes(f.recordPath(first), time.Time{}, time.Now().AddDate(0, -1, 0)))
	f.expect("resolved")(f.ask("web", first))
	if used := must.Get(os.Stat(f.recordPath(first)))(t).ModTime(); !isRecent(used, time.Hour) {
		t.Errorf("the package's last use is %v", used)
	}
}

// TestQuickTestsPassOnDebian13 repeats this package's quick tests with apt 3, which verifies with sqv.
func TestQuickTestsPassOnDebian13(t *testing.T) {
	c := bootTenant(t, "debian-containers.tar")
	output, err := c.Run(t.Context(), testBinary, "-test.v", "-test.skip=Sandboxed|Debian13|ExampleSources")
	if err != nil || strings.Contains(string(output), "--- SKIP") {
		t.Errorf("%v:\n%s", err, output)
	}
}
