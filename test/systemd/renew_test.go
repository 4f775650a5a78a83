// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

var allUnits = []string{verifierUnit, registrarUnit, agentUnit}

// newKeylimeItems issues a new certificate for each Keylime component in the container.
func (f *fixture) newKeylimeItems() []install.Item {
	f.t.Helper()
	return []install.Item{
		f.newItem("verifier", keylime.Verifier), f.newItem("verifier-client", keylime.VerifierClient),
		f.newItem("registrar", keylime.Registrar), f.newItem("tenant", keylime.Tenant), f.newAgentItem(),
	}
}

// TestKeylimeUnitsServeInstalledCertificates takes over three running Keylime units as shipped,
// without any service configuration.
func TestKeylimeUnitsServeInstalledCertificates(t *testing.T) {
	f := newFixture(t)
	f.writeDropIn(verifierUnit, "[Service]\nExecStartPost="+helperPath("spawn-signal-logger")+"\n")
	f.startUnits(allUnits...)
	before := map[string]string{}
	var oldPIDs []string
	for _, unit := range allUnits {
		before[unit] = f.unitProperty(unit, "MainPID")
		oldPIDs = append(oldPIDs, f.unitPIDs(unit)...)
	}

	f.mustRenew(f.newKeylimeItems()...)

	for unit, name := range map[string]string{verifierUnit: "verifier", registrarUnit: "registrar", agentUnit: "agent"} {
		f.wantProperties(unit, map[string]string{"ActiveState": "active", "SubState": "running", "Result": "success", "NRestarts": "0"})
		if current := f.unitProperty(unit, "MainPID"); current == before[unit] || current == "0" {
			t.Errorf("%s: MainPID was %s, is %s", unit, before[unit], current)
		}
		if got, want := f.servedSerial(unit), f.installedSerial(name); got != want {
			t.Errorf("%s serves %s, want %s", unit, got, want)
		}
		f.wantOwnedByKeylime("/etc/keylime/certs/" + name + ".key")
	}
	f.wantProcessesReplaced(oldPIDs)
	f.wantStartOrder(registrarUnit, verifierUnit, agentUnit)
	f.checkRenewalRestartsOnlyAgent()
}

// wantOwnedByKeylime checks that a key has mode 0600 and belongs to keylime, which is the unit's
// User= or Keylime's run_as.
func (f *fixture) wantOwnedByKeylime(path string) {
	f.t.Helper()
	info, err := os.Stat(path)
	must.OK(f.t, err)
	owner, err := user.Lookup("keylime")
	must.OK(f.t, err)
	if uid := strconv.Itoa(int(info.Sys().(*syscall.Stat_t).Uid)); uid != owner.Uid || info.Mode().Perm() != 0o600 {
		f.t.Errorf("%s: user %s, mode %o", path, uid, info.Mode().Perm())
	}
}

// wantProcessesReplaced checks that no process from before the restart survived, and that the
// signal logger received only SIGTERM. The logger is in the verifier's unit, but is not a child of
// its main process, which forwards no signals.
func (f *fixture) wantProcessesReplaced(oldPIDs []string) {
	f.t.Helper()
	if len(oldPIDs) < 5 {
		f.t.Errorf("only %d processes ran before the restart, but the verifier has more than that", len(oldPIDs))
	}
	for _, pid := range oldPIDs {
		if isAlive(pid) {
			f.t.Errorf("process %s has survived: %s", pid, f.run("cat", "/proc/"+pid+"/cmdline"))
		}
	}
	signals, err := os.ReadFile(signalLogFile)
	must.OK(f.t, err)
	if string(signals) != "terminated\n" {
		f.t.Errorf("signals in the verifier's group: %q", signals)
	}
	if current := f.unitPIDs(verifierUnit); !slices.Contains(current, f.unitProperty(verifierUnit, "MainPID")) {
		f.t.Errorf("processes %v are not the verifier", current)
	}
}

// wantStartOrder checks that the units became active in the given order.
func (f *fixture) wantStartOrder(units ...string) {
	f.t.Helper()
	var last int64
	for _, unit := range units {
		since, err := strconv.ParseInt(f.unitProperty(unit, "ActiveEnterTimestampMonotonic"), 10, 64)
		must.OK(f.t, err)
		if since <= last {
			f.t.Errorf("%s became active at %d, the one before it at %d", unit, since, last)
		}
		last = since
	}
}

// checkRenewalRestartsOnlyAgent renews only the Keylime agent's certificate, and checks that no
// other unit is restarted.
func (f *fixture) checkRenewalRestartsOnlyAgent() {
	f.t.Helper()
	ids := map[string]string{}
	for _, unit := range allUnits {
		ids[unit] = f.unitProperty(unit, "InvocationID")
	}
	items := f.newKeylimeItems()
	for i := range items {
		if items[i].Profile != keylime.Agent {
			items[i].Chain, items[i].Key, items[i].CA = nil, nil, nil
		}
	}
	f.mustRenew(items...)
	for _, unit := range allUnits {
		if changed := f.unitProperty(unit, "InvocationID") != ids[unit]; changed != (unit == agentUnit) {
			f.t.Errorf("%s: restarted: %v", unit, changed)
		}
	}
	if got, want := f.servedSerial(agentUnit), f.installedSerial("agent"); got != want {
		f.t.Errorf("the Keylime agent serves %s, want %s", got, want)
	}
}

// TestFirstInstallStartsStoppedUnit installs a certificate for a service that has never run.
func TestFirstInstallStartsStoppedUnit(t *testing.T) {
	f := newFixture(t)
	agent := f.newAgentItemWithVersion()
	f.mustRenew(agent)
	f.wantProperties(agentUnit, map[string]string{"ActiveState": "active"})
	if f.servedSerial(agentUnit) != f.installedSerial("agent") {
		t.Error("the Keylime agent does not serve the installed certificate")
	}
}

// TestRenewalWaitsForStopTimeout adds a process that ignores SIGTERM to the unit, as Keylime's
// processes do briefly at startup. systemd kills it after TimeoutStopSec=.
func TestRenewalWaitsForStopTimeout(t *testing.T) {
	f := newFixture(t)
	f.writeDropIn(agentUnit, "[Service]\nTimeoutStopSec=20\nExecStartPost="+helperPath("spawn-ignore-sigterm")+"\n")
	f.startUnits(agentUnit)
	oldPIDs := f.unitPIDs(agentUnit)
	if result := f.renew(f.newAgentItem()); result.err != nil || result.elapsed < 20*time.Second || result.elapsed > 35*time.Second {
		t.Fatalf("%v after %s; roll back: %v", result.err, result.elapsed, result.rollbackErr)
	}
	for _, pid := range oldPIDs {
		if isAlive(pid) {
			t.Errorf("process %s has survived", pid)
		}
	}
	if f.servedSerial(agentUnit) != f.installedSerial("agent") {
		t.Error("the Keylime agent does not serve the installed certificate")
	}
}

// TestRenewWithoutDBusDaemon covers hosts that have systemd but no dbus-daemon.
func TestRenewWithoutDBusDaemon(t *testing.T) {
	f := newFixture(t)
	f.startUnits(agentUnit)
	f.systemctl("stop", "dbus.socket", "dbus.service")
	t.Cleanup(func() { f.systemctl("start", "dbus.socket") })
	if _, err := os.Stat("/run/dbus/system_bus_socket"); err == nil && strings.HasPrefix(f.unitProperty("dbus.service", "ActiveState"), "active") {
		t.Fatal("dbus-daemon is still running")
	}
	f.mustRenew(f.newAgentItem())
	if f.servedSerial(agentUnit) != f.installedSerial("agent") {
		t.Error("the Keylime agent does not serve the installed certificate")
	}
}

// TestMaskedUnitDropInOwner covers a masked unit, for which systemd reports no user. A
// Keylime drop-in that is written while the unit is masked must still be readable by the owner of
// the key.
func TestMaskedUnitDropInOwner(t *testing.T) {
	f := newFixture(t)
	f.startUnits(verifierUnit, registrarUnit)
	f.mustRenew(f.newItem("registrar", keylime.Registrar))
	t.Cleanup(func() { f.systemctl("unmask", registrarUnit) })
	f.systemctl("mask", "--now", registrarUnit)
	dropIn := strings.TrimSpace(f.run("sh", "-c", "ls /etc/keylime/registrar.conf.d/*omen*"))
	f.run("rm", dropIn)
	f.mustRenew(f.newItem("registrar", keylime.Registrar))
	if owner := strings.TrimSpace(f.run("stat", "-c%U:%G", dropIn)); owner != "root:keylime" {
		t.Errorf("%s belongs to %s", dropIn, owner)
	}
}
