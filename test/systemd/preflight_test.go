// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/installtest"
	"funlab.casa/omen/internal/testutil/must"
)

// startObstacles lists changes that would prevent the running registrar from starting again, with
// the expected error for each.
var startObstacles = map[string]struct {
	mutate      func(f *fixture)
	wantErr     error
	wantMessage string
}{
	"sandbox hides the live directory": {
		func(f *fixture) {
			f.writeDropIn(registrarUnit, "[Service]\nProtectSystem=strict\nInaccessiblePaths=-/etc/ssl/omen\n")
		},
		service.ErrCannotStart, "InaccessiblePaths hides /etc/ssl/omen/keylime",
	},
	"sandbox hides the symlink": {
		func(f *fixture) { f.writeDropIn(registrarUnit, "[Service]\nTemporaryFileSystem=/etc/keylime:ro\n") },
		service.ErrCannotStart, "TemporaryFileSystem hides /etc/keylime/certs",
	},
	"missing executable": {
		func(f *fixture) {
			f.writeDropIn(registrarUnit, "[Service]\nExecStart=\nExecStart=/usr/bin/keylime_registrar2\n")
		},
		service.ErrCannotStart, "/usr/bin/keylime_registrar2",
	},
	"executable only by root": {
		func(f *fixture) {
			f.writeFile("/usr/local/bin/keylime_registrar", "#!/bin/sh\n")
			must.OK(f.t, os.Chmod("/usr/local/bin/keylime_registrar", 0o700))
			f.t.Cleanup(func() { must.OK(f.t, os.Remove("/usr/local/bin/keylime_registrar")) })
			f.writeDropIn(registrarUnit, "[Service]\nExecStart=\nExecStart=/usr/local/bin/keylime_registrar\n")
		},
		service.ErrCannotStart, "as user keylime: permission denied",
	},
	"inaccessible parent directory": {
		func(f *fixture) {
			must.OK(f.t, os.Chmod("/etc/ssl", 0o700))
			f.t.Cleanup(func() { must.OK(f.t, os.Chmod("/etc/ssl", 0o755)) })
		},
		install.ErrUnreadable, "/etc/keylime/certs/registrar.key as user keylime: permission denied",
	},
	"RefuseManualStop": {
		func(f *fixture) {
			f.writeDropIn(registrarUnit, "[Unit]\nRefuseManualStop=yes\n")
			f.t.Cleanup(func() { f.writeDropIn(registrarUnit, "") }) // otherwise the next test could not stop the unit
		},
		service.ErrCannotStart, "RefuseManualStop",
	},
}

// TestUnstartableUnitKeepsRunning checks that the installer detects each obstacle before the
// restart. A failed start would cause an outage of 120 s.
func TestUnstartableUnitKeepsRunning(t *testing.T) {
	for name, tc := range startObstacles {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.mustRenew(f.newItem("registrar", keylime.Registrar))
			before := f.snapshotFiles()
			id := f.unitProperty(registrarUnit, "InvocationID")
			serial := f.servedSerial(registrarUnit)
			tc.mutate(f)
			result := f.renew(f.newItem("registrar", keylime.Registrar))
			if !errors.Is(result.err, tc.wantErr) || !strings.Contains(result.err.Error(), tc.wantMessage) || result.rollbackErr != nil {
				t.Errorf("got %v; roll back: %v", result.err, result.rollbackErr)
			}
			t.Logf("after %s: %v", result.elapsed, result.err)
			if f.unitProperty(registrarUnit, "InvocationID") != id || f.servedSerial(registrarUnit) != serial {
				t.Error("the registrar was restarted")
			}
			f.wantFilesUnchanged(before)
		})
	}
}

// TestSandboxedUnitNeedsOnlyLiveDirectory checks that a unit's sandbox may hide the generation
// store, which only the agent reads.
func TestSandboxedUnitNeedsOnlyLiveDirectory(t *testing.T) {
	f := newFixture(t)
	f.writeDropIn(registrarUnit, "[Service]\nProtectSystem=strict\nReadWritePaths=/var/lib/keylime\nProtectHome=yes\nPrivateTmp=yes\nInaccessiblePaths=-/var/lib/omen-agent\n")
	f.mustRenew(f.newItem("registrar", keylime.Registrar))
	f.mustRenew(f.newItem("registrar", keylime.Registrar))
	if f.servedSerial(registrarUnit) != f.installedSerial("registrar") {
		t.Error("the registrar does not serve the installed certificate")
	}
}

// newAgentItemWithVersion is like newAgentItem, but sets AgentVersion, so that the installer does not
// need to query the Keylime agent for it.
func (f *fixture) newAgentItemWithVersion() install.Item {
	f.t.Helper()
	item := f.newAgentItem()
	item.AgentVersion = "0.2.9"
	return item
}

// TestUnitIsStaleUntilRestarted checks that the installer uses the unit's start time from systemd
// to decide whether a certificate is stale.
func TestUnitIsStaleUntilRestarted(t *testing.T) {
	f := newFixture(t)
	f.mustRenew(f.newAgentItemWithVersion())
	installtest.Interrupt(t, f.installer, f.newAgentItemWithVersion())
	for _, want := range [][]string{{"agent"}, nil} {
		results, err := f.installer.ProbeServices(t.Context(), []install.Item{f.newAgentItemWithVersion()})
		if err != nil || !slices.Equal(results.Stale, want) {
			t.Fatalf("stale certificates: %v, %v; want %v", results.Stale, err, want)
		}
		f.systemctl("restart", agentUnit)
		f.waitForListener(agentUnit)
	}
}

// TestForeignListenerOnServicePort checks that only a running service is reported as
// serving the wrong certificate. If the unit is stopped, any local process could be listening on
// its port.
func TestForeignListenerOnServicePort(t *testing.T) {
	f := newFixture(t)
	f.mustRenew(f.newAgentItemWithVersion())
	probeError := func() (*probe.WrongLeafError, error) {
		t.Helper()
		results, err := f.installer.ProbeServices(t.Context(), []install.Item{f.newAgentItemWithVersion()})
		if err != nil || len(results.Served) != 1 || results.Served[0].Err == nil {
			t.Fatalf("%+v, %v", results.Served, err)
		}
		var wrongLeaf *probe.WrongLeafError
		errors.As(results.Served[0].Err, &wrongLeaf)
		return wrongLeaf, results.Served[0].Err
	}
	installtest.Interrupt(t, f.installer, f.newAgentItemWithVersion())
	if wrongLeaf, err := probeError(); wrongLeaf == nil {
		t.Errorf("got %v, want a WrongLeafError for the running service", err)
	}
	f.systemctl("stop", agentUnit)
	listener, err := net.Listen("tcp", unitAddress(agentUnit))
	must.OK(f.t, err)
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	must.OK(f.t, server.Listener.Close())
	server.Listener = listener
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	if wrongLeaf, err := probeError(); wrongLeaf != nil || !errors.Is(err, service.ErrNotRunning) || !strings.Contains(err.Error(), "another process is serving") {
		t.Errorf("%v", err)
	}
}

// TestFindRejectsTwoRunningUnits covers a service that has two possible unit names. If both units
// are running, Find must return an error, and the operator has to configure the unit.
func TestFindRejectsTwoRunningUnits(t *testing.T) {
	f := newFixture(t)
	f.writeFile("/etc/systemd/system/keylime-agent.service", "[Service]\nExecStart=/usr/bin/sleep infinity\n")
	f.systemctl("daemon-reload")
	f.systemctl("start", "keylime-agent.service")
	t.Cleanup(func() { f.systemctl("stop", "keylime-agent.service") })
	profile, _ := keylime.Find(keylime.Agent)
	spec := service.Spec{Root: "/", Units: profile.Units}
	if found := f.findService(spec); found.Name() != "keylime-agent.service" {
		t.Errorf("found %s, want the running unit", found.Name())
	}
	f.startUnits(agentUnit)
	if _, err := service.Find(t.Context(), spec); !errors.Is(err, service.ErrSeveral) {
		t.Errorf("got %v", err)
	}
	spec.Unit = agentUnit
	if found := f.findService(spec); found.Name() != agentUnit {
		t.Errorf("found %s", found.Name())
	}
}

// TestAccountIncludesSupplementaryGroups checks SupplementaryGroups=, which affects the files that
// a unit can read.
func TestAccountIncludesSupplementaryGroups(t *testing.T) {
	f := newFixture(t)
	f.writeDropIn(registrarUnit, "[Service]\nSupplementaryGroups=adm\n")
	found := f.findService(service.Spec{Root: "/", Units: []string{registrarUnit}})
	if !slices.Contains(found.Account().Groups, 4) { // GID of adm
		t.Errorf("groups %v", found.Account().Groups)
	}
}

const reloadableUnit = "omen-test-reloading.service"

// TestReloadMethodSelection checks that Reload uses a unit's ExecReload= or the
// configured command. Keylime must be restarted instead and never receive SIGHUP, even if its unit
// has an ExecReload=.
func TestReloadMethodSelection(t *testing.T) {
	f := newFixture(t)
	const reload = "ExecReload=/bin/sh -c \"kill -HUP $MAINPID\"\n"
	f.writeFile("/run/systemd/system/"+reloadableUnit, "[Service]\nExecStart="+helperPath("log-signals")+"\n"+reload)
	t.Cleanup(func() {
		f.systemctl("stop", reloadableUnit)
		must.OK(f.t, os.Remove("/run/systemd/system/"+reloadableUnit))
		f.systemctl("daemon-reload")
	})
	f.systemctl("daemon-reload")
	f.systemctl("start", reloadableUnit)
	f.waitFor("the signal logger is ready", func() bool { return fileExists(signalLogFile) })

	found := f.findService(service.Spec{Root: "/", Unit: reloadableUnit})
	id := f.unitProperty(reloadableUnit, "InvocationID")
	must.OK(f.t, found.Reload(t.Context(), service.Reload{}))
	f.waitFor("SIGHUP is logged", func() bool {
		text, err := os.ReadFile(signalLogFile)
		return err == nil && string(text) == "hangup\n"
	})
	if f.unitProperty(reloadableUnit, "InvocationID") != id {
		t.Error("the unit was restarted")
	}
	must.OK(f.t, found.Reload(t.Context(), service.Reload{Command: []string{"/usr/bin/systemctl", "kill", "--signal=USR1", reloadableUnit}}))
	f.waitFor("SIGUSR1 is logged", func() bool {
		text, err := os.ReadFile(signalLogFile)
		return err == nil && strings.HasSuffix(string(text), "user defined signal 1\n")
	})

	must.OK(f.t, os.Remove(signalLogFile))
	f.writeDropIn(agentUnit, "[Service]\nExecStartPost="+helperPath("spawn-signal-logger")+"\n"+reload)
	f.startUnits(agentUnit)
	id = f.unitProperty(agentUnit, "InvocationID")
	must.OK(f.t, f.findService(service.Spec{Root: "/", Unit: agentUnit}).Reload(t.Context(), service.Reload{}))
	if f.unitProperty(agentUnit, "InvocationID") == id {
		t.Error("the agent was not restarted")
	}
	text, err := os.ReadFile(signalLogFile)
	if err != nil || !strings.HasPrefix(string(text), "terminated\n") || strings.Contains(string(text), "hangup") {
		t.Errorf("signals in the agent's group: %q, %v", text, err)
	}
}
